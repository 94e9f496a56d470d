//! Calls between Rust and a script: its start, and `redis.call`.
//!
//! These use Lua's C interface, because mlua makes a protected call for each string and table. A Lua
//! error jumps over the frames that push values, so all that needs dropping is in the [`Bridge`].

#![expect(unsafe_code, reason = "mlua's safe calls cost more than the commands")]

use std::any::Any;
use std::borrow::Cow;
use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::ptr;

use kvd_core::level::Redis;
use kvd_core::resp::{Protocol, Reply, number};
use mlua::{Function, Lua, RegistryKey, Table, Value, ffi};
use smallvec::SmallVec;

use super::Host;
use super::convert::format_general;
use super::native::{ABORTED, Meter, VALUE_STEPS, run};
use super::stack::{self, push_bytes, string_at};
use crate::scripting::budget::Aborted;

/// The digits that represent any double exactly enough to read it back.
const ARGUMENT_DIGITS: usize = 17;

thread_local! {
    /// The [`Bridge`] of the script that this thread runs; null between scripts.
    static BRIDGE: Cell<*mut c_void> = const { Cell::new(ptr::null_mut()) };
}

struct Bridge<'a> {
    lua: &'a Lua,
    host: &'a mut dyn Host,
    meter: Meter,
    redis: Redis,
    /// The reply that is being pushed.
    reply: Reply,
    /// A panic must not unwind through Lua, so it continues after the script.
    panic: Option<Box<dyn Any + Send>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Call,
    ProtectedCall,
    CheckPermission,
}

/// How a script has ended.
pub(super) enum Ending {
    Returned(Reply),
    Failed { problem: Value, status: Value },
}

/// Adds the functions that need a [`Host`] to the `redis` table.
pub(super) fn install(lua: &Lua, redis: &Table) -> mlua::Result<()> {
    unsafe extern "C-unwind" fn call(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua is the caller.
        unsafe { dispatch(state, Mode::Call) }
    }
    unsafe extern "C-unwind" fn pcall(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua is the caller.
        unsafe { dispatch(state, Mode::ProtectedCall) }
    }
    unsafe extern "C-unwind" fn acl_check_cmd(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua is the caller.
        unsafe { dispatch(state, Mode::CheckPermission) }
    }
    let functions: [(_, ffi::lua_CFunction); 3] = [
        ("call", call),
        ("pcall", pcall),
        ("acl_check_cmd", acl_check_cmd),
    ];
    for (name, function) in functions {
        // SAFETY: each of them checks its arguments and has nothing to drop when an error jumps over it.
        redis.raw_set(name, unsafe { lua.create_c_function(function)? })?;
    }
    Ok(())
}

/// Calls `entry(program, keys, args)`, which returns like `xpcall`. Commands go to `host`.
pub(super) fn invoke(
    lua: &Lua,
    entry: &Function,
    program: &RegistryKey,
    keys_and_args: [&[&[u8]]; 2],
    host: &mut dyn Host,
) -> mlua::Result<Ending> {
    struct Registration;
    impl Drop for Registration {
        fn drop(&mut self) {
            BRIDGE.set(ptr::null_mut());
        }
    }
    let redis = run(lua).redis;
    let mut bridge = Bridge {
        lua,
        host,
        redis,
        meter: Meter::new(lua),
        reply: Reply::Null,
        panic: None,
    };
    let (mut meter, mut returned) = (Meter::new(lua), None);
    let registration = Registration;
    BRIDGE.set((&raw mut bridge).cast());
    // SAFETY: the call is protected, the closure owns nothing, and it needs five of 20 free slots.
    let failure = unsafe {
        lua.exec_raw::<(Value, Value)>((entry, program), |state| {
            for strings in keys_and_args {
                ffi::lua_createtable(state, strings.len() as c_int, 0);
                for (at, string) in strings.iter().enumerate() {
                    if meter.count(VALUE_STEPS).is_err() {
                        raise_aborted(state);
                    }
                    push_bytes(state, string);
                    ffi::lua_rawseti_(state, -2, at as c_int + 1);
                }
            }
            ffi::lua_call(state, 3, 3);
            if ffi::lua_toboolean(state, 1) == 0 {
                return ffi::lua_remove(state, 1);
            }
            let protocol = run(lua).protocol;
            returned = Some(stack::read_reply(state, 2, protocol, &mut meter));
            ffi::lua_settop(state, 0);
        })
    };
    drop(registration);
    if let Some(panic) = bridge.panic {
        resume_unwind(panic);
    }
    let (problem, status) = failure?;
    Ok(match returned {
        Some(reply) => Ending::Returned(reply?),
        None => Ending::Failed { problem, status },
    })
}

/// # Safety
///
/// Lua has called this through frames with nothing to drop.
unsafe fn dispatch(state: *mut ffi::lua_State, mode: Mode) -> c_int {
    // SAFETY: `invoke` keeps the bridge alive and leaves it alone while the pointer is set. No script
    // runs before this returns, so the reference is the only one.
    unsafe {
        let Some(bridge) = BRIDGE.get().cast::<Bridge<'_>>().as_mut() else {
            raise_aborted(state)
        };
        let protocol = run(bridge.lua).protocol;
        let executed = bridge.execute_contained(state, mode, protocol);
        ffi::lua_settop(state, 0);
        if executed.is_err()
            || stack::push_reply(state, &bridge.reply, protocol, &mut bridge.meter).is_err()
        {
            raise_aborted(state);
        }
        let failed = bridge.reply.is_error();
        if mode == Mode::CheckPermission && !failed {
            ffi::lua_pushboolean(state, matches!(bridge.reply, Reply::Int(1)).into());
        }
        bridge.reply = Reply::Null;
        if failed && mode != Mode::ProtectedCall {
            ffi::lua_error(state);
        }
        1
    }
}

/// # Safety
///
/// As for [`dispatch`].
unsafe fn raise_aborted(state: *mut ffi::lua_State) -> ! {
    // SAFETY: an empty stack has room for the message.
    unsafe {
        ffi::lua_settop(state, 0);
        push_bytes(state, ABORTED.as_bytes());
        ffi::lua_error(state)
    }
}

impl Bridge<'_> {
    /// Stores the reply of [`Self::execute`], which has the same safety condition.
    unsafe fn execute_contained(
        &mut self,
        state: *mut ffi::lua_State,
        mode: Mode,
        protocol: Protocol,
    ) -> Result<(), Aborted> {
        // SAFETY: the caller's promise is passed on.
        let execute = || unsafe { self.execute(state, mode, protocol) };
        self.reply = catch_unwind(AssertUnwindSafe(execute)).unwrap_or_else(|panic| {
            self.panic = Some(panic);
            Err(self.meter.budget.abort(Reply::error("ERR internal error")))
        })?;
        Ok(())
    }

    /// Executes the command that is on the stack. It raises no Lua error.
    ///
    /// # Safety
    ///
    /// `state` is the running Lua thread.
    unsafe fn execute(
        &mut self,
        state: *mut ffi::lua_State,
        mode: Mode,
        protocol: Protocol,
    ) -> Result<Reply, Aborted> {
        // SAFETY: this only reads the arguments, which stay on the stack while their bytes are used.
        let arguments = (1..=unsafe { ffi::lua_gettop(state) }).map(|at| unsafe {
            match ffi::lua_type(state, at) {
                ffi::LUA_TNUMBER => {
                    let number = ffi::lua_tonumber(state, at);
                    let text = match self.redis {
                        Redis::V7_0 => format_general(number, ARGUMENT_DIGITS),
                        // Adding zero turns -0 into 0.
                        Redis::V7_4 => number::format_double(number + 0.0),
                    };
                    Some(Cow::Owned(text.into_bytes()))
                }
                _ => string_at(state, at).map(Cow::Borrowed),
            }
        });
        let Some(arguments) = arguments.collect::<Option<SmallVec<_, 8>>>() else {
            return Ok(Reply::error(
                "ERR Lua redis lib command arguments must be strings or integers",
            ));
        };
        if arguments.is_empty() {
            return Ok(Reply::error(
                "ERR Please specify at least one argument for this redis lib call",
            ));
        }
        let args: SmallVec<&[u8], 8> = arguments.iter().map(|arg| &**arg).collect();
        // One string can be any number of arguments, and the command copies each.
        let bytes = args.iter().map(|arg| arg.len()).sum();
        self.meter.budget.check_memory(bytes)?;
        if mode != Mode::CheckPermission {
            return self.host.call(&args, protocol);
        }
        self.meter.count(bytes)?;
        Ok(match self.host.allows(&args) {
            Some(allows) => Reply::Int(allows.into()),
            None => Reply::error("ERR Invalid command passed to redis.acl_check_cmd()"),
        })
    }
}
