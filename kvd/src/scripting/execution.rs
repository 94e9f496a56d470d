//! One interpreted command: finds or loads its program, runs it, and keeps or discards its effects.

use std::sync::Arc;

use kvd_core::command::replicated::acl::User;
use kvd_core::command::replicated::eval as catalog;
use kvd_core::command::replicated::eval::{Catalog, Library, Request, RestorePolicy, Source};
use kvd_core::command::replicated::ingest::check_writable;
use kvd_core::command::{Failure, Spec};
use kvd_core::command_limit::CommandLimit;
use kvd_core::keyspace::{Db, LongSavepoint, Ownership, Txn, View};
use kvd_core::level::Redis;
use kvd_core::resp::{Reply, refusal};
use kvd_core::storage;

use super::budget::Budget;
use super::lua::{Dialect, Interpreter, Program};
use super::{Allowance, Effects, ScriptContext, Scripts, sha1_hex, shebang};
use crate::access::{Access, Caller};
use crate::outcome;
use crate::push::Audience;

pub(super) enum Data<'e, 'a> {
    Txn(&'e mut Txn<'a>, Box<LongSavepoint>),
    View {
        view: &'e View<'a>,
        /// The database that the script has selected.
        db: Db,
        /// The setting `approximate-hnsw`.
        approximates: bool,
    },
}

impl Data<'_, '_> {
    pub(super) fn redis(&self) -> Redis {
        match self {
            Data::Txn(txn, _) => Redis::at(txn.level()),
            Data::View { view, .. } => view.redis(),
        }
    }

    pub(super) fn command_limit(&self) -> CommandLimit {
        match self {
            Data::Txn(txn, _) => txn.command_limit(),
            Data::View { view, .. } => view.command_limit(),
        }
    }

    pub(super) fn read<T>(
        &self,
        read: impl FnOnce(&View<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        match self {
            Data::Txn(txn, _) => read(&txn.view()),
            Data::View { view, db, .. } => view.in_database(*db, read)?,
        }
    }
}

pub(super) struct Execution<'e, 'a> {
    pub(super) scripts: &'e Scripts,
    pub(super) audience: &'e Audience,
    pub(super) access: &'e Access,
    /// `None` for an unrestricted client.
    pub(super) caller: Option<(&'e Caller, Arc<User>)>,
    pub(super) budget: Arc<Budget>,
    pub(super) data: Data<'e, 'a>,
    pub(super) seed: u64,
    pub(super) dialect: Dialect,
    allowance: Allowance<'e>,
    /// `None` without other shards.
    pub(super) ownership: Option<Ownership>,
    pub(super) read_only: bool,
    pub(super) lists_reads: bool,
    pub(super) effects: Effects,
    /// Some effect may grow the data.
    pub(super) grows: bool,
    /// The engine failed under one of the script's commands.
    pub(super) fault: Option<storage::Error>,
}

impl<'e, 'a> Execution<'e, 'a> {
    pub(super) fn new(
        scripts: &'e Scripts,
        context: ScriptContext<'e>,
        budget: Arc<Budget>,
        data: Data<'e, 'a>,
        seed: u64,
        allowance: Allowance<'e>,
        dialect: Dialect,
    ) -> Self {
        // A user that was deleted meanwhile may do nothing.
        let user = |name| context.access.directory().user(name).unwrap_or_default();
        Execution {
            scripts,
            audience: context.audience,
            access: context.access,
            caller: context.caller.map(|caller| (caller, user(&caller.user))),
            budget,
            data,
            seed,
            dialect,
            allowance,
            ownership: None,
            read_only: true,
            lists_reads: context.lists_reads,
            effects: Effects::default(),
            grows: false,
            fault: None,
        }
    }

    /// A script's own error is an `Ok`, since its earlier writes stay.
    pub(super) fn run(
        &mut self,
        lua: &mut Interpreter,
        spec: &Spec,
        command: &[&[u8]],
    ) -> Result<Reply, Failure> {
        if let Data::Txn(txn, _) = &self.data {
            check_writable(spec, txn)?;
        }
        match Request::parse(spec, command)? {
            Request::Invoke { source, keys, args } => {
                let fcall = matches!(source, Source::Function(_)).then_some(command);
                let _listed = self.scripts.running.list(self.budget.clone(), fcall);
                let program = match source {
                    Source::Body(body) => self.load_script(lua, body, false)?,
                    Source::Sha(sha) => self.cached_script(lua, sha)?,
                    Source::Function(name) => self.function(lua, name)?,
                };
                self.read_only = program
                    .flags
                    .map_or(spec.is_read(), |flags| flags.no_writes());
                if spec.is_read() && !self.read_only {
                    return refusal(
                        "ERR Can not execute a script with write flag using *_ro command.",
                    );
                }
                self.ownership = self.data.read(|view| Ok(view.ownership()?))?;
                Ok(lua.call(&program, keys, args, self))
            }
            Request::LoadScript { body, pin } => {
                self.load_script(lua, body, pin)?;
                self.grows = !self.effects.encoded.is_empty();
                Ok(Reply::bulk(sha1_hex(body)))
            }
            Request::LoadLibrary { code, replace } => {
                let (name, _) = shebang::of_library(code)?;
                if self.edit(|catalog| catalog.remove_library(&name))? && !replace {
                    return refusal(format!("ERR Library '{name}' already exists"));
                }
                self.add_library(lua, code)?;
                Ok(Reply::bulk(name))
            }
            Request::Restore { payload, policy } => self.restore(lua, payload, policy),
            Request::Stats => self.stats(),
        }
    }

    /// Keeps the effects, unless the command was refused or aborted.
    pub(super) fn finish(
        mut self,
        result: Result<Reply, Failure>,
        room: usize,
    ) -> storage::Result<(Reply, Effects)> {
        let result = match (self.fault.take(), result, self.budget.abort_reason()) {
            (Some(error), ..) | (_, Err(Failure::Engine(error)), _) => return Err(error),
            (_, _, Some(reason)) => Err(reason.clone()),
            (_, Err(Failure::Answer(error)), _) => Err(error),
            (_, Ok(reply), _) => Ok(reply),
        };
        let (Ok(reply) | Err(reply)) = &result;
        let bytes = reply.bytes();
        let error = match self.check_size(bytes).and(result) {
            _ if bytes > room => Reply::error(format!(
                "ERR script's reply exceeds {room} bytes; nothing was written"
            )),
            Ok(_)
                if !(self.allowance.reserve)(self.effects.encoded.len() + bytes) && self.grows =>
            {
                outcome::disk_full()
            }
            Ok(reply) => return Ok((reply, self.effects)),
            Err(error) => error,
        };
        if let Data::Txn(txn, savepoint) = self.data {
            txn.rollback(savepoint.start());
        }
        Ok((error, Effects::discarded()))
    }

    pub(super) fn check_size(&self, reply_bytes: usize) -> Result<(), Reply> {
        let limit = self.allowance.bytes;
        let setting = self.allowance.setting;
        match self.effects.bytes() + reply_bytes > limit {
            true => refusal(format!(
                "ERR script's writes and reply exceed the size limit of {limit} bytes; nothing was written ({setting})"
            )),
            false => Ok(()),
        }
    }

    fn edit<T>(
        &mut self,
        edit: impl FnOnce(&mut Catalog<'_, '_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let Data::Txn(txn, _) = &mut self.data else {
            unreachable!("a read does not change the catalog")
        };
        edit(&mut Catalog::new(txn, &mut |name, value| {
            self.effects.system(name, value)
        }))
    }

    fn load_script(
        &mut self,
        lua: &mut Interpreter,
        body: &[u8],
        pin: bool,
    ) -> Result<Arc<Program>, Failure> {
        let sha = sha1_hex(body);
        let program = lua
            .script(&sha)
            .map_or_else(|| lua.compile_script(&sha, body), Ok)?;
        // EVAL runs without being cached on a full disk, so that a script can still delete keys.
        let may_store = matches!(&self.data, Data::Txn(txn, _) if body.len() as u64 <= txn.limits().value_bytes_max);
        if may_store && (pin || (self.allowance.reserve)(0)) {
            self.edit(|catalog| catalog.add_script(sha.as_bytes(), body, pin))?;
        }
        Ok(program)
    }

    fn cached_script(&self, lua: &mut Interpreter, sha: &[u8]) -> Result<Arc<Program>, Failure> {
        self.data.read(|view| {
            if !catalog::is_cached(view, sha)? {
                return refusal("NOSCRIPT No matching script. Please use EVAL.");
            }
            let name = String::from_utf8_lossy(sha).to_ascii_lowercase();
            match lua.script(&name) {
                Some(program) => Ok(program),
                None => Ok(lua.compile_script(&name, &catalog::script_body(view, sha)?)?),
            }
        })
    }

    fn function(&self, lua: &mut Interpreter, name: &[u8]) -> Result<Arc<Program>, Failure> {
        let not_found = || Failure::from(Reply::error("ERR Function not found"));
        let name = catalog::parse_name(name)
            .map_err(|_| not_found())?
            .to_ascii_lowercase();
        self.data.read(|view| {
            let (library, version) = catalog::function_owner(view, &name)?.ok_or_else(not_found)?;
            if let Some(program) = lua.function(&library, version, &name) {
                return Ok(program);
            }
            let code = catalog::library_code(view, &library)?;
            lua.load_library(&library, version, shebang::of_library(&code)?.1)?;
            lua.function(&library, version, &name).ok_or_else(not_found)
        })
    }

    fn add_library(&mut self, lua: &mut Interpreter, body: &[u8]) -> Result<(), Failure> {
        let (name, code) = shebang::of_library(body)?;
        // Random rather than counted: interpreters also keep libraries that were never committed.
        let version = self.next_seed();
        let functions = lua.load_library(&name, version, code)?;
        if functions.is_empty() {
            return refusal("ERR No functions registered");
        }
        self.grows = true;
        self.edit(|catalog| catalog.add_library(&Library { name, functions }, version, body))?;
        Ok(self.check_size(0)?)
    }

    /// The seeds of a batch's commands are consecutive, so those of a script step away from them.
    pub(super) fn next_seed(&mut self) -> u64 {
        self.seed = self
            .seed
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .wrapping_add(1);
        self.seed
    }

    fn restore(
        &mut self,
        lua: &mut Interpreter,
        payload: &[u8],
        policy: RestorePolicy,
    ) -> Result<Reply, Failure> {
        let codes = catalog::decode_libraries(payload, self.allowance.bytes as u64)?;
        let names = codes.iter().map(|code| Ok(shebang::of_library(code)?.0));
        let names = names.collect::<Result<Vec<_>, Reply>>()?;
        // All old libraries go first, because a function may have moved from one to another.
        self.edit(|catalog| match policy {
            RestorePolicy::Append => Ok(()),
            RestorePolicy::Replace => names
                .iter()
                .try_for_each(|name| catalog.remove_library(name).map(drop)),
            RestorePolicy::Flush => catalog.remove_libraries(),
        })?;
        for (name, code) in names.iter().zip(&codes) {
            if self.edit(|catalog| catalog.remove_library(name))? {
                return refusal(format!("ERR Library {name} already exists"));
            }
            self.add_library(lua, code)?;
        }
        Ok(Reply::Ok)
    }

    fn stats(&self) -> Result<Reply, Failure> {
        let libraries = self.data.read(catalog::libraries)?;
        let functions: usize = libraries
            .iter()
            .map(|library| library.functions.len())
            .sum();
        let counts = Reply::fields([
            ("libraries_count", Reply::Int(libraries.len() as i64)),
            ("functions_count", Reply::Int(functions as i64)),
        ]);
        Ok(Reply::fields([
            ("running_script", self.scripts.running.describe_function()),
            ("engines", Reply::fields([("LUA", counts)])),
        ]))
    }
}
