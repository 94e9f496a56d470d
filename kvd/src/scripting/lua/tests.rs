//! The sandbox and its limits. `core/testdata/commands/scripting` compares the libraries with Redis.

use std::sync::Arc;
use std::time::Duration;

use kvd_core::resp::Reply;

use super::Interpreter;
use super::fuzz::evaluate;
use crate::scripting::budget::Budget;

const AMPLE: Duration = Duration::from_secs(120);

#[track_caller]
fn assert_true(body: &str) {
    assert_eq!(evaluate(body, &[], AMPLE), Ok(Reply::Int(1)), "{body}");
}

#[track_caller]
fn assert_aborted(body: &str, time_limit: Duration, reason: &str) {
    let outcome = evaluate(body, &[], time_limit);
    assert!(
        matches!(&outcome, Err(Reply::Error(text)) if text.contains(reason)),
        "{body}: {outcome:?}"
    );
}

#[test]
fn nothing_escapes_the_time_limit() {
    for body in [
        "spin()",
        "while true do pcall(spin) end",
        "while true do xpcall(spin, spin) end",
        "xpcall(error, spin)",
        "while true do coroutine.resume(coroutine.create(spin)) end",
        "while true do load(spin) end",
        "local function f(n) if n > 0 then coroutine.wrap(f)(n - 1) coroutine.wrap(f)(n - 1) end end f(60)",
        "pcall(string.find, ('a'):rep(500), '.-.-.-.-.-b') return 1",
        "local _ = ('a'):rep(500):match('a*a*a*a*a*b')",
        "for _ in ('a'):rep(500):gmatch('.-.-.-.-.-b') do end",
        "string.gsub(('('):rep(1e6), '%b()', '')",
        "string.gsub('a', 'a', spin)",
        "table.sort({1, 2}, spin)",
        "local s = ('x'):rep(1e6) while true do s:upper():find(s) end",
        "loadstring('local a return ' .. ('a and '):rep(1e6) .. 'a')",
        "local t = {} for _ = 1, 50 do t = {t, t} end return t",
        "local t = {} for _ = 1, 50 do t = {t, t} end cjson.encode(t)",
        "local t = {} for i = 1, 50 do t[i] = t end cmsgpack.pack(t)",
    ] {
        let body = format!("local function spin() while true do end end {body}");
        assert_aborted(&body, Duration::from_millis(20), "time limit");
    }
}

#[test]
fn running_out_of_memory_cannot_be_caught() {
    for body in [
        "pcall(string.rep, 'ab', 2^62)",
        "local s = ('x'):rep(2^24) pcall(function() return s..s..s..s..s..s..s..s..s..s..s..s..s..s..s..s end)",
        "local s = ('x'):rep(2^24) return s..s..s..s..s..s..s..s..s..s..s..s..s..s..s..s",
        "local s = ('x'):rep(2^27) xpcall(function() return s..s end, tostring)",
        "local s = ('x'):rep(2^27) xpcall(error, function() return s..s end)",
        "local s = ('x'):rep(2^27) load(function() return s..s end)",
        "local s = ('x'):rep(2^27) coroutine.resume(coroutine.create(function() error(s) end))",
        "local s = ('x'):rep(2^27) pcall(coroutine.wrap(function() return s..s end))",
    ] {
        assert_aborted(body, AMPLE, "memory limit");
    }
}

#[test]
fn depth_limits_abort_unless_they_are_caught() {
    for (body, reason) in [
        (
            "local function f() return 1 + f() end f()",
            "stack overflow",
        ),
        (
            "local function f() string.gsub('a', 'a', f) end f()",
            "stack overflow",
        ),
        (
            "local function f() coroutine.wrap(f)() end f()",
            "stack overflow",
        ),
        (
            "cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5))",
            "nested",
        ),
        (
            "local function f() cjson.encode(1) f() end f()",
            "stack overflow; nothing",
        ),
        (
            "local function f() return 1 + f() end coroutine.wrap(f)()",
            "stack overflow",
        ),
        (
            "local t = {} t.t = t coroutine.wrap(function() cjson.encode(t) end)()",
            "nesting",
        ),
        ("local t = {} t.t = t cjson.encode(t)", "nesting"),
        ("cmsgpack.unpack(('\\145'):rep(1e5))", "nested"),
        (
            "string.find(('a'):rep(1e5), ('a?'):rep(1e5))",
            "too complex",
        ),
    ] {
        assert_aborted(body, AMPLE, reason);
        assert_true(&format!("return not pcall(function() {body} end)"));
    }
}

#[test]
fn extreme_arguments_fail_at_once() {
    for call in [
        "unpack, {}, 0, 2^31 - 1",
        "unpack, {}, -2^31, 2^31 - 1",
        "unpack, {}, 0/0, 1",
        "table.insert, {}, -2^31 + 1, 1",
        "struct.unpack, 'b', 'a', 2^63",
    ] {
        assert_true(&format!("return not pcall({call})"));
    }
    assert_true("return string.rep('', 2^62) == '' and bit.tohex(255, -2^31) == '000000FF'");
}

#[test]
fn files_processes_and_bytecode_are_out_of_reach() {
    for name in "io debug package require module dofile loadfile newproxy print".split(' ') {
        assert_true(&format!("return rawget(_G, '{name}') == nil"));
    }
    assert_true(
        "for name in pairs(os) do if name ~= 'clock' then return false end end return true",
    );
    assert_true("return loadstring(string.dump(function() end)) == nil");
    assert_true("return load(string.dump(function() end):gmatch('.')) == nil");
}

#[test]
fn a_script_cannot_change_what_the_next_one_sees() {
    for table in [
        "_G",
        "getfenv(0)",
        "getfenv(pcall)",
        "getmetatable(_G)",
        "string",
        "redis",
        "getmetatable('')",
        "getmetatable('').__index",
        "select(2, pairs(math))",
        "rawget(_G, 'cjson')",
    ] {
        for change in [
            "t.x = 1",
            "rawset(t, 1, 1)",
            "table.insert(t, 1)",
            "setmetatable(t, nil)",
        ] {
            assert_true(&format!(
                "local t = {table} return select(2, pcall(function() {change} end)):find('readonly') > 0"
            ));
        }
    }
    for (change, unchanged) in [
        (
            "local a = assert setfenv(1, {y = 2}) a(y == 2)",
            "redis ~= nil",
        ),
        ("setfenv(0, {})", "redis ~= nil"),
        ("setfenv(pcall, {})", "getfenv(pcall) == _G"),
        (
            "collectgarbage('setpause', 7)",
            "collectgarbage('setpause', 200) == 200",
        ),
        (
            "cjson.encode_max_depth(1)",
            "cjson.encode_max_depth() == 1000",
        ),
        ("KEYS[1] = 1", "#KEYS == 0"),
    ] {
        assert_true(&format!("{change} return 1"));
        assert_true(&format!("return {unchanged}"));
    }
}

#[test]
fn generated_scripts_do_not_accumulate() {
    let mut lua = Interpreter::new(super::Dialect::NEWEST);
    lua.begin(Arc::new(Budget::new("script", AMPLE)), 0);
    lua.compile_script("hot", b"return 1").unwrap();
    let [early, late] = [0..1024, 1024..8192].map(|numbers| {
        for n in numbers {
            let body = format!("return '{n:0200}'");
            lua.compile_script(&n.to_string(), body.as_bytes()).unwrap();
            assert!(lua.script("hot").is_some());
        }
        lua.lua.gc_collect().unwrap();
        lua.heap_bytes()
    });
    assert!(late < early * 3 / 2, "{early} bytes, then {late}");
}

#[test]
fn a_command_takes_all_that_unpack_can_return() {
    assert_true(
        "local t = {} for i = 1, 7990 do t[i] = 'v' .. i end
        while pcall(unpack, t) do t[#t + 1] = 'more' end
        t[#t] = nil
        return #redis.call('rpush', 'key', unpack(t)) == 8001",
    );
}

#[test]
fn patterns_match_as_in_stock_lua() {
    let body = r"
        local items = {'a', 'b', '.', '%a', '%D', '[ab]', '[^a]', '[]-b]', '*', '+', '-', '?', '(', ')',
            '(a*)', '(.-)', '()', '%1', '^', '$', '%b()', '%f[a]', '%', '[', '%z'}
        local seed, results = 1, {}
        local function pick(from, most)
            local text = ''
            for _ = 0, seed % most do
                seed = seed * 16807 % 2147483647
                text = text .. from[seed % #from + 1]
            end
            return text
        end
        local function all(text, pattern)
            local found = {}
            for first in text:gmatch(pattern) do found[#found + 1] = first end
            return unpack(found)
        end
        for _ = 1, 2000 do
            local text, pattern = pick({'a', 'a', 'b', '1', '(', ')', '', '\0'}, 8), pick(items, 5)
            local function note(ok, ...)
                results[#results + 1] = text .. ' ' .. pattern .. ' ' .. (ok and table.concat({...}, ',') or 'error')
            end
            note(pcall(string.find, text, pattern, seed % 9 - 3))
            note(pcall(string.match, text, pattern))
            note(pcall(string.gsub, text, pattern, '<%0>'))
            note(pcall(string.gsub, text, pattern, string.upper, 3))
            note(pcall(all, text, pattern))
        end
        return results";
    let expected: Vec<String> = mlua::Lua::new().load(body).eval().unwrap();
    let Ok(Reply::Array(results)) = evaluate(body, &[], AMPLE) else {
        panic!("the script failed")
    };
    assert_eq!(results.len(), expected.len());
    for (result, expected) in results.into_iter().zip(expected) {
        assert_eq!(result, Reply::bulk(expected));
    }
}
