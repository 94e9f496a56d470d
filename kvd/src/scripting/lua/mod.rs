//! A sandboxed Lua 5.1 interpreter with Redis's libraries. It knows no keyspace: commands go to a
//! [`Host`].

mod bit;
mod bridge;
mod compile;
mod convert;
mod errors;
mod fuzz;
#[cfg(test)]
mod hash_tests;
mod json;
mod msgpack;
mod native;
mod pattern;
mod protect;
mod recent;
mod redis;
mod registration;
mod stack;
mod strings;
mod structs;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use kvd_core::command::replicated::eval::{FunctionInfo, ScriptFlags};
use kvd_core::level::Redis;
use kvd_core::resp::{Protocol, Reply, refusal};
use mlua::{Function, HookTriggers, Lua, LuaOptions, RegistryKey, StdLib, Value, VmState};

use self::bridge::Ending;
pub use self::fuzz::{fuzz_json, fuzz_msgpack, fuzz_patterns, fuzz_structs};
use self::native::{Run, run};
use self::recent::Recent;
use super::budget::{Aborted, Budget};
use super::shebang;

/// Instructions between two checks of the budget. Few, because one may copy a long string.
const HOOK_INSTRUCTIONS: u32 = 100;

/// An interpreter that keeps more heap than this between scripts is replaced.
const RETAINED_BYTES_MAX: usize = 32 << 20;

/// Executes the commands of a script.
pub(super) trait Host {
    /// Whether the caller's ACL rules allow a command; `None` if there is no such command.
    fn allows(&self, args: &[&[u8]]) -> Option<bool>;

    /// Returns the reply in the shape of `protocol`.
    fn call(&mut self, args: &[&[u8]], protocol: Protocol) -> Result<Reply, Aborted>;
}

/// The release of Redis that scripts find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Dialect {
    pub(super) follows: Redis,
    /// The version that they are told, which a setting may lower.
    pub(super) reports: Redis,
}

impl Dialect {
    pub(super) const NEWEST: Dialect = Dialect {
        follows: Redis::NEWEST,
        reports: Redis::NEWEST,
    };
}

/// A compiled script, or a function of a library.
pub(super) struct Program {
    /// The script's SHA-1, or the function's name.
    name: String,
    function: RegistryKey,
    is_function: bool,
    /// `None` for a script without a shebang.
    pub(super) flags: Option<ScriptFlags>,
}

/// An interpreter and the programs compiled in it. After any call, an abort in the budget overrides
/// the result.
pub(super) struct Interpreter {
    lua: Lua,
    pub(super) dialect: Dialect,
    run_script: Function,
    run_function: Function,
    run_library: Function,
    scripts: Recent<Arc<Program>>,
    /// By library name: its version, and its functions by lower-case name.
    libraries: Recent<(u64, HashMap<String, Arc<Program>>)>,
}

impl Interpreter {
    pub(super) fn new(dialect: Dialect) -> Self {
        Self::build(dialect).expect("the sandbox is valid Lua, and no limit applies yet")
    }

    fn build(dialect: Dialect) -> mlua::Result<Self> {
        let lua = Lua::new_with(
            StdLib::TABLE | StdLib::STRING | StdLib::MATH,
            LuaOptions::new(),
        )?;
        let helpers = native::helpers(&lua)?;
        compile::install(&lua, &helpers)?;
        errors::install(&lua, &helpers)?;
        protect::install(&lua, &helpers)?;
        registration::install(&lua, &helpers)?;
        let libraries = lua.create_table_from([
            ("bit", bit::library(&lua)?),
            ("cjson", json::library(&lua, None)?),
            ("cmsgpack", msgpack::library(&lua)?),
            ("math", redis::math(&lua)?),
            ("redis", redis::library(&lua, dialect.reports)?),
            ("string", strings::library(&lua, &helpers)?),
            ("struct", structs::library(&lua)?),
        ])?;
        if dialect.follows >= Redis::V7_4 {
            libraries.raw_set("os", redis::os(&lua)?)?;
        }
        // See `compile` for why the collector must not run in the parser.
        lua.gc_stop();
        let sandbox = lua
            .load(include_str!("sandbox.lua"))
            .set_name(errors::SANDBOX_SOURCE);
        let (run_script, run_function, run_library) = sandbox.call((helpers, libraries))?;
        lua.gc_restart();
        lua.set_global_hook(
            HookTriggers::new().every_nth_instruction(HOOK_INSTRUCTIONS),
            |lua, _| {
                run(lua).budget.check()?;
                Ok(VmState::Continue)
            },
        )?;
        Ok(Interpreter {
            lua,
            dialect,
            run_script,
            run_function,
            run_library,
            scripts: Recent::new(),
            libraries: Recent::new(),
        })
    }

    /// Starts the work for one command.
    pub(super) fn begin(&mut self, budget: Arc<Budget>, seed: u64) {
        let limit = self.lua.used_memory() + budget.memory_bytes_max();
        self.lua
            .set_app_data(Run::new(budget, seed, self.dialect.follows));

        self.lua
            .set_memory_limit(limit)
            .expect("mlua allocates for the states that it creates");
    }

    /// Ends the work for one command, and returns the interpreter if it can serve another.
    pub(super) fn end(self) -> Option<Self> {
        let run: Run = self.lua.remove_app_data()?;
        if run.retired || run.budget.abort_reason().is_some() {
            return None;
        }
        if self.heap_bytes() > 2 * RETAINED_BYTES_MAX {
            self.lua.gc_collect().ok()?;
            return (self.heap_bytes() <= RETAINED_BYTES_MAX).then_some(self);
        }
        Some(self)
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    pub(super) fn script(&mut self, sha: &str) -> Option<Arc<Program>> {
        self.scripts.get(sha).cloned()
    }

    pub(super) fn compile_script(&mut self, sha: &str, body: &[u8]) -> Result<Arc<Program>, Reply> {
        let (flags, code) = shebang::of_script(body)?;
        let function = compile::compile(&self.lua, code, b"@user_script")
            .and_then(|function| self.lua.create_registry_value(function))
            .map_err(|error| self.failure("Error compiling script (new function): ", &error))?;
        let program = Arc::new(Program {
            name: sha.to_owned(),
            function,
            is_function: false,
            flags,
        });
        self.scripts.insert(sha.to_owned(), program.clone());
        Ok(program)
    }

    pub(super) fn function(
        &mut self,
        library: &str,
        version: u64,
        name: &str,
    ) -> Option<Arc<Program>> {
        let (loaded, functions) = self.libraries.get(library)?;
        functions.get(name).filter(|_| *loaded == version).cloned()
    }

    /// Runs a library's code, without its shebang, and returns the functions that it registers.
    pub(super) fn load_library(
        &mut self,
        name: &str,
        version: u64,
        code: &[u8],
    ) -> Result<Vec<FunctionInfo>, Reply> {
        const CONTEXT: &str = "Error registering functions: ";
        let chunk = compile::compile(&self.lua, code, b"@user_function")
            .map_err(|error| self.failure("Error compiling function: ", &error))?;
        run(&self.lua).registered = Some(Default::default());
        let result = self.run_library.call::<(bool, Value, Value)>(chunk);
        let registered = run(&self.lua).registered.take().unwrap_or_default();
        if let (false, problem, status) = result.map_err(|error| self.failure(CONTEXT, &error))? {
            let text = errors::uncaught(&self.lua, &problem, &status);
            return refusal(format!("ERR {CONTEXT}{text}"));
        }
        let (mut infos, mut programs) = (Vec::new(), HashMap::new());
        for (key, (info, function)) in registered {
            let program = Program {
                name: info.name.clone(),
                function,
                is_function: true,
                flags: Some(info.flags),
            };
            programs.insert(key, Arc::new(program));
            infos.push(info);
        }
        self.libraries.insert(name.to_owned(), (version, programs));
        self.lua.expire_registry_values();
        Ok(infos)
    }

    pub(super) fn call(
        &self,
        program: &Program,
        keys: &[&[u8]],
        args: &[&[u8]],
        host: &mut dyn Host,
    ) -> Reply {
        let lua = &self.lua;
        let entry = if program.is_function {
            &self.run_function
        } else {
            &self.run_script
        };
        match bridge::invoke(lua, entry, &program.function, [keys, args], host) {
            Ok(Ending::Returned(reply)) => reply,
            Ok(Ending::Failed { problem, status }) => {
                errors::script_failure(lua, &program.name, &problem, &status)
            }
            Err(error) => self.failure("", &error),
        }
    }

    fn failure(&self, context: &str, error: &mlua::Error) -> Reply {
        let message = errors::message(&self.lua, error);
        Reply::error(format!(
            "ERR {context}{}",
            convert::line(message.as_bytes())
        ))
    }
}
