-- Builds the environment that scripts see, and returns the entry points for Rust.
--
-- Shared tables are empty proxies, since stock Lua has no read-only tables. Every function that
-- bypasses metatables, catches errors or loops inside C is therefore wrapped. The wrappers use only
-- locals, because the global table becomes a proxy too.

local native, libraries = ...

local error, getfenv, next, pairs, unpack = error, getfenv, next, pairs, unpack
local rawget, rawset, select, setfenv, setmetatable = rawget, rawset, select, setfenv, setmetatable
local collectgarbage, tonumber, tostring, type = collectgarbage, tonumber, tostring, type
local pcall, xpcall, thread_failure = native.pcall, native.xpcall, native.thread_failure
local create, resume = coroutine.create, coroutine.resume
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local sub = string.sub
local as_c_function, caught, check, fail = native.as_c_function, native.caught, native.check, native.fail

-- More elements than fit into the memory limit.
local ELEMENTS_MAX = 2 ^ 24
local INT_MAX = 2 ^ 31 - 1

local env = {}
for name, value in pairs(_G) do
  env[name] = value
end
env.dofile, env.loadfile, env.newproxy, env.print = nil, nil, nil, nil
for name, library in pairs(libraries) do
  env[name] = env[name] or {}
  for key, value in pairs(library) do
    env[name][key] = value
  end
end

local function bad_argument(position, name, expected, value)
  fail("bad argument #" .. position .. " to '" .. name .. "' (" .. expected .. " expected, got " .. type(value) .. ")")
end

-- Read-only tables

local contents = {}

local function refuse_write()
  fail("Attempt to modify a readonly table")
end

local function protect(content, proxy)
  proxy = proxy or {}
  contents[proxy] = content
  local meta = { __index = content, __newindex = refuse_write, __metatable = false }
  return setmetatable(proxy, meta), meta
end

local function strict(content)
  return setmetatable(content, {
    __index = function(_, name)
      fail("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
    end,
  })
end

local function proxy_next(t, key)
  return next(contents[t] or t, key)
end
env.next = proxy_next

function env.pairs(t)
  if contents[t] then return proxy_next, t, nil end
  return pairs(t)
end

function env.rawget(t, ...)
  return rawget(contents[t] or t, ...)
end

env.rawset = as_c_function(function(t, ...)
  if contents[t] then refuse_write() end
  return rawset(t, ...)
end)

env.setmetatable = as_c_function(function(t, ...)
  if contents[t] then refuse_write() end
  return setmetatable(t, ...)
end)

-- Changes that would outlive the script retire the interpreter.

env.setfenv = as_c_function(function(target, new)
  native.retire()
  local level = tonumber(target)
  -- Skip this function and its C frame.
  return setfenv(level and level >= 1 and level + 2 or target, new)
end)

env.collectgarbage = as_c_function(function(option, ...)
  check()
  if option and option ~= "collect" and option ~= "count" and option ~= "step" then native.retire() end
  return collectgarbage(option, ...)
end)

-- Catching errors. `caught` takes an error value and its status code, and raises again if the script was aborted.

local function after_pcall(ok, ...)
  if ok then return true, ... end
  local problem = caught(...)
  return false, type(problem) == "table" and rawget(problem, "err") or problem
end

function env.pcall(...)
  return after_pcall(pcall(...))
end

local function after_call(ok, ...)
  if ok then return true, ... end
  return false, caught(...)
end

-- The handler runs after unwinding: while an error leaves the hook, Lua calls no further hook.
local function after_xpcall(handler, ok, ...)
  if ok then return true, ... end
  local handled, result = after_call(pcall(handler, caught(...)))
  if handled then return false, result end
  return false, "error in error handling"
end

function env.xpcall(f, handler)
  return after_xpcall(handler, pcall(f))
end

local function after_resume(thread, ok, ...)
  if ok then return true, ... end
  return false, caught((...), thread_failure(thread))
end

-- Each coroutine counts its own instructions, so short ones would never reach the hook.
function env.coroutine.resume(thread, ...)
  check()
  return after_resume(thread, resume(thread, ...))
end

local function rethrow(thread, ok, ...)
  if ok then return ... end
  error(native.leaving_thread((...), thread_failure(thread)), 0)
end

function env.coroutine.wrap(f)
  local thread = create(f)
  return function(...)
    check()
    return rethrow(thread, resume(thread, ...))
  end
end

-- Loading source text

env.loadstring = native.loadstring

env.load = as_c_function(function(reader, name)
  if type(reader) ~= "function" then bad_argument(1, "load", "function", reader) end
  local pieces = {}
  while true do
    local ok, piece = after_call(pcall(reader))
    if not ok then return nil, piece end
    if piece == nil or piece == "" then return native.loadstring(concat(pieces), name or "=(load)") end
    if type(piece) ~= "string" then return nil, "reader function must return a string" end
    pieces[#pieces + 1] = piece
  end
end)

-- Table functions

local function is_int(number)
  return number >= -INT_MAX and number <= INT_MAX
end

-- The original overflows its count of results (CVE-2025-46817).
env.unpack = as_c_function(function(t, first, last)
  if type(t) ~= "table" or (first == nil and last == nil) then return unpack(t) end
  local from, to = tonumber(first) or 1, tonumber(last) or #t
  if from > to then return end
  if not (is_int(from) and is_int(to)) or to - from > ELEMENTS_MAX then fail("too many results to unpack") end
  return unpack(t, first, last)
end)

-- A negative position or a sparse table would make C shift billions of nils.
local function check_shift(t, position)
  position = tonumber(position)
  if position and type(t) == "table" and not (is_int(position) and #t - position <= ELEMENTS_MAX) then
    fail("position out of bounds")
  end
end

function env.table.insert(t, ...)
  if contents[t] then refuse_write() end
  if select("#", ...) > 1 then check_shift(t, ...) end
  return insert(t, ...)
end

function env.table.remove(t, position)
  if position then check_shift(t, position) end
  return remove(t, position)
end

local function less(a, b)
  return a < b
end

-- A comparison in Lua reaches the hook.
env.table.sort = as_c_function(function(t, before)
  if type(before) ~= "function" then return sort(t, before or less) end
  return sort(t, function(a, b) return before(a, b) end)
end)

for _, name in pairs({ "foreach", "foreachi" }) do
  local each = table[name]
  env.table[name] = function(t, f)
    return each(contents[t] or t, function(key, value) return f(key, value) end)
  end
end

-- The pattern functions that call back into Lua or keep a position

local next_match = native.next_match

local function text_argument(position, name, value)
  if type(value) == "number" then return tostring(value) end
  if type(value) ~= "string" then bad_argument(position, name, "string", value) end
  return value
end

function env.string.gmatch(text, pattern)
  text, pattern = text_argument(1, "gmatch", text), text_argument(2, "gmatch", pattern)
  local from = 1
  local function advance(first, last, ...)
    if not first then return end
    from = (last < first and first or last) + 1
    return ...
  end
  return function() return advance(next_match(text, pattern, from, false)) end
end
env.string.gfind = env.string.gmatch

env.string.gsub = as_c_function(function(text, pattern, replacement, limit)
  local kind = type(replacement)
  if kind ~= "function" and kind ~= "table" then return native.gsub(text, pattern, replacement, limit) end
  text, pattern = text_argument(1, "gsub", text), text_argument(2, "gsub", pattern)
  limit = limit == nil and INT_MAX or tonumber(limit) or bad_argument(4, "gsub", "number", limit)
  local pieces, copied, from, count = {}, 0, 1, 0
  local function replace(first, last, ...)
    if not first then return false end
    local value
    if kind == "table" then value = replacement[(...)] else value = replacement(...) end
    if value then
      if type(value) ~= "string" and type(value) ~= "number" then
        fail("invalid replacement value (a " .. type(value) .. ")")
      end
      pieces[#pieces + 1] = sub(text, copied + 1, first - 1)
      pieces[#pieces + 1] = value
      copied = last
    end
    from, count = (last < first and first or last) + 1, count + 1
    return true
  end
  local anchored = sub(pattern, 1, 1) == "^"
  while count + 1 <= limit and replace(next_match(text, pattern, from, true)) and not anchored do end
  pieces[#pieces + 1] = sub(text, copied + 1)
  return concat(pieces), count
end)

-- While a library loads, it sees only a part of the `redis` table.
local loading_redis = { register_function = native.register_function }
for name, value in pairs(env.redis) do
  if name == "log" or sub(name, 1, 4) == "LOG_" or sub(name, 1, 6) == "REDIS_" then loading_redis[name] = value end
end
local loading_env = strict({ redis = protect(strict(loading_redis)) })
loading_env.server = loading_env.redis

-- Seal the environment.

local globals, string_meta = getfenv(0), getmetatable("")
for name, value in pairs(env) do
  if type(value) == "table" and value ~= globals then env[name] = protect(value) end
end
-- Valkey's name, which imported functions may use.
env.server = env.redis
string_meta.__metatable = protect({ __index = env.string })
for name in pairs(globals) do
  globals[name] = nil
end
local _, globals_meta = protect(strict(env), globals)
globals_meta.__metatable = protect({})

local function run_script(f, keys, args)
  globals_meta.__index, env.KEYS, env.ARGV = env, keys, args
  return xpcall(f, native.locate)
end

local function run_function(f, keys, args)
  return run_script(function() return (f(keys, args)) end)
end

local function run_library(f)
  globals_meta.__index = loading_env
  return xpcall(f, native.locate)
end

return run_script, run_function, run_library
