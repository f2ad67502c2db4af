-- Makes the world that scripts see, and gives the function that runs one.
--
-- Invariants: no script changes what another one sees; an error that stops a script cannot be caught by it; scripts see errors as strings or
-- tables, never as the values by which the host raises them.

local host, seen, placeless = ...

local error, getfenv, setfenv, getmetatable = error, getfenv, setfenv, getmetatable
local next, pairs, rawget, rawset, select = next, pairs, rawget, rawset, select
local setmetatable, type, tostring, unpack = setmetatable, type, tostring, unpack
local pcall, xpcall, load, loadstring = pcall, xpcall, load, loadstring
local resume, sub, byte, concat = coroutine.resume, string.sub, string.byte, table.concat
local insert, remove, collect = table.insert, table.remove, collectgarbage
local sort, tonumber = table.sort, tonumber
local explain, is_stopped, place = host.explain, host.is_stopped, host.place
local together, less = placeless.together, placeless.less
local scan, gsub = host.scan, host.gsub

-- Tables that scripts can read only. Each stands for another one that they never get hold of.
local protected = {}

local function refuse()
  error('Attempt to modify a readonly table', 2)
end

local function protect(real, proxy)
  proxy = proxy or {}
  protected[proxy] = real
  return setmetatable(proxy, { __index = real, __newindex = refuse, __metatable = false })
end

-- What a script gets of an error that it catches. A script that is being stopped gets nothing any more.
local function caught(is_ok, ...)
  if is_ok then
    return true, ...
  end
  if is_stopped() then
    error('stopped', 0)
  end
  return false, explain((...))
end

-- Redis 7 raises tables, and gives scripts the text as its earlier versions did.
local function plain(is_ok, ...)
  if is_ok then
    return true, ...
  end
  local err = ...
  if type(err) == 'table' then
    local text = err.err
    if type(text) == 'string' or type(text) == 'number' then
      err = text
    end
  end
  return false, err
end

local function apart(is_ok, results)
  if is_ok then
    return true, unpack(results, 1, results.n)
  end
  return false, results
end

function seen.pcall(f, ...)
  return plain(caught(apart(pcall(together(f), ...))))
end

function seen.xpcall(f, handler)
  return caught(apart(xpcall(together(f), function(err)
    if is_stopped() then
      -- The handler would run without anybody who watches it.
      return err
    end
    return handler(explain(err))
  end)))
end

function seen.rawset(t, key, value)
  if protected[t] then
    error('Attempt to modify a readonly table', 0)
  end
  return rawset(t, key, value)
end

-- These three look behind a protected table.
function seen.rawget(t, ...)
  return rawget(protected[t] or t, ...)
end

function seen.next(t, key)
  return next(protected[t] or t, key)
end

function seen.pairs(t)
  if protected[t] then
    return seen.next, t, nil
  end
  return pairs(t)
end

function seen.setfenv(f, env)
  if f == 0 then
    error('Attempt to modify a readonly table', 2)
  end
  local done = setfenv(type(f) == 'number' and f + 1 or f, env)
  return done
end

-- Lua does not check compiled code: it could do anything.
function seen.loadstring(text, name)
  if type(text) == 'string' and byte(text) == 27 then
    return nil, 'compiled code cannot be loaded'
  end
  return loadstring(text, name)
end

function seen.load(pieces, name)
  local parts = {}
  while true do
    local part = pieces()
    if part == nil or part == '' then
      return seen.loadstring(concat(parts), name or '=(load)')
    end
    parts[#parts + 1] = part
  end
end

-- The collector goes on as the host has set it.
function seen.collectgarbage(what)
  if what == nil or what == 'collect' or what == 'step' or what == 'count' then
    return collect(what)
  end
  return 0
end

local libraries = {}
for _, name in pairs({ 'coroutine', 'math', 'string', 'table' }) do
  libraries[name] = seen[name]
end
for name, library in pairs(host.libraries) do
  libraries[name] = library
end

function libraries.coroutine.resume(...)
  return caught(resume(...))
end

function libraries.string.gmatch(s, pattern)
  local at = 1
  local function found(start, behind, ...)
    if start then
      -- Behind an empty match the search goes on one place later.
      at = behind > start and behind or behind + 1
      return ...
    end
    at = #s + 2
  end
  return function()
    return found(scan(s, pattern, at))
  end
end

function libraries.string.gsub(s, pattern, with, most)
  if type(with) ~= 'function' then
    return gsub(s, pattern, with, most)
  end
  s = tostring(s)
  local parts, at, count = {}, 1, 0
  local function put(start, behind, ...)
    if not start then
      return false
    end
    parts[#parts + 1] = sub(s, at, start - 1)
    local value = with(...)
    if not value then
      value = sub(s, start, behind - 1)
    elseif type(value) ~= 'string' and type(value) ~= 'number' then
      error('invalid replacement value (a ' .. type(value) .. ')', 3)
    end
    parts[#parts + 1] = value
    at, count = behind, count + 1
    if behind == start then
      parts[#parts + 1] = sub(s, at, at)
      at = at + 1
    end
    return byte(pattern) ~= 94
  end
  while (not most or count < most) and put(scan(s, pattern, at, true)) do
  end
  parts[#parts + 1] = sub(s, at)
  return concat(parts), count
end

-- In a long table these take long, which is seen only while Lua itself runs.
local LONG = 1000

function libraries.table.insert(t, ...)
  local at, value = ...
  -- Lua moves all places from `at` on, also those far below 1.
  at = select('#', ...) == 2 and type(t) == 'table' and tonumber(at)
  if not at or (#t - at < LONG and at < 2 ^ 31) then
    return insert(t, ...)
  end
  for i = #t, at, -1 do
    t[i + 1] = t[i]
  end
  t[at] = value
end

function libraries.table.remove(t, at)
  if at == nil or type(t) ~= 'table' or #t < LONG then
    return remove(t, at)
  end
  local len = #t
  if at < 1 or at > len then
    return nil
  end
  local value = t[at]
  for i = at, len do
    t[i] = t[i + 1]
  end
  return value
end

-- A sort that compares in C cannot be stopped.
function libraries.table.sort(t, before)
  return sort(t, before == nil and less or before)
end

-- All strings share one metatable.
getmetatable('').__metatable = false

-- The calls of the script that runs stand behind the other functions of this library.
local redis = libraries.redis
for name, library in pairs(libraries) do
  seen[name] = protect(library)
end
-- Valkey's name for the same library.
seen.server = seen.redis
local strict = {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
}
setmetatable(seen, strict)
local globals = getfenv(0)
for name in next, globals do
  globals[name] = nil
end
rawset(seen, '_G', globals)
protect(seen, globals)

local function handler(err)
  err = explain(err)
  if err == 'not enough memory' then
    return err
  end
  if type(err) ~= 'table' then
    err = { err = 'ERR ' .. tostring(err) }
  end
  err.source, err.line = place()
  return err
end

-- Whether this state runs functions in place of scripts.
local has_libraries = false

-- While a library loads, it sees only a small `redis`. Its functions see all that scripts do.
local function register(library, register_function)
  has_libraries = true
  redis.breakpoint, redis.debug, redis.replicate_commands = nil, nil, nil
  local api = { register_function = register_function, log = redis.log }
  for name, value in next, redis do
    if sub(name, 1, 4) == 'LOG_' or sub(name, 1, 6) == 'REDIS_' then
      api[name] = value
    end
  end
  local function showing(real)
    return { __index = setmetatable(real, strict), __newindex = refuse, __metatable = false }
  end
  local small = setmetatable({}, showing(api))
  local view = showing({ redis = small, server = small })
  setfenv(library, setmetatable({}, view))
  local is_ok, err = xpcall(function()
    library()
  end, handler)
  view.__index = seen
  return is_ok, err
end

return function(script, call, protected_call, keys, arguments)
  if not keys then
    return register(script, call)
  end
  redis.call, redis.pcall = call, protected_call
  if has_libraries then
    return xpcall(function()
      return (script(keys, arguments))
    end, handler)
  end
  rawset(seen, 'KEYS', keys)
  rawset(seen, 'ARGV', arguments)
  setfenv(script, globals)
  return xpcall(function()
    return (script())
  end, handler)
end
