//! Protected calls that also report why they failed. Lua's own `pcall`, `xpcall` and `resume` return
//! only the error value, which a script can choose.

#![expect(unsafe_code, reason = "only Lua's C interface has the status codes")]

use std::ffi::c_int;

use mlua::{Lua, Result, Table, ffi};

pub(super) fn install(lua: &Lua, helpers: &Table) -> Result<()> {
    let functions: [(_, ffi::lua_CFunction); 3] = [
        ("pcall", pcall),
        ("xpcall", xpcall),
        ("thread_failure", thread_failure),
    ];
    for (name, function) in functions {
        // SAFETY: each of them checks its arguments and has nothing to drop when an error jumps over it.
        helpers.raw_set(name, unsafe { lua.create_c_function(function)? })?;
    }
    Ok(())
}

/// Lua's `pcall`, with the status code after the error value.
unsafe extern "C-unwind" fn pcall(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua passes a valid state, and the function to call is at the bottom of its stack.
    unsafe {
        ffi::luaL_checkany(state, 1);
        let status = ffi::lua_pcall(state, ffi::lua_gettop(state) - 1, ffi::LUA_MULTRET, 0);
        results(state, status)
    }
}

/// Lua's `xpcall`, with the status code after the error value.
unsafe extern "C-unwind" fn xpcall(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua passes a valid state, whose stack is then set to the handler and the function.
    unsafe {
        ffi::lua_settop(state, 2);
        ffi::lua_insert(state, 1);
        let status = ffi::lua_pcall(state, 0, ffi::LUA_MULTRET, 1);
        ffi::lua_remove(state, 1);
        results(state, status)
    }
}

/// # Safety
///
/// The stack holds exactly what `lua_pcall` has left with this status.
unsafe fn results(state: *mut ffi::lua_State, status: c_int) -> c_int {
    // SAFETY: Lua keeps five spare slots beyond any results, on which its own `pcall` relies too.
    unsafe {
        ffi::lua_pushboolean(state, (status == ffi::LUA_OK).into());
        ffi::lua_insert(state, 1);
        if status != ffi::LUA_OK {
            ffi::lua_pushinteger(state, status.into());
        }
        ffi::lua_gettop(state)
    }
}

/// The status code of a coroutine, and the function in which an error has ended it, if one has.
unsafe extern "C-unwind" fn thread_failure(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua passes a valid state with 20 free slots. An error leaves a coroutine's frames in
    // place. Fetching the function of one takes a spare slot of its stack for a moment.
    unsafe {
        ffi::luaL_checktype(state, 1, ffi::LUA_TTHREAD);
        let (thread, mut frame) = (ffi::lua_tothread(state, 1), std::mem::zeroed());
        let status = ffi::lua_status(thread);
        ffi::lua_pushinteger(state, status.into());
        if status != ffi::LUA_ERRRUN || ffi::lua_getstack(thread, 0, &raw mut frame) == 0 {
            return 1;
        }
        ffi::lua_getinfo(thread, c"f".as_ptr(), &raw mut frame);
        ffi::lua_xmove(thread, state, 1);
        2
    }
}
