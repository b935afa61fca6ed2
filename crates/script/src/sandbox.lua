-- Builds the environment of scripts and functions, and returns the table behind it.
--
-- All clients of a worker share one VM, so scripts see the globals and the libraries only through
-- empty read-only proxies. Functions that bypass metatables are wrapped to respect the proxies.

local G = _G
local error, next, type, tostring, select = error, next, type, tostring, select
local pairs, pcall, rawget, rawset, setmetatable = pairs, pcall, rawget, rawset, setmetatable
local collectgarbage, loadstring = collectgarbage, loadstring
local concat, insert, sort = table.concat, table.insert, table.sort
local tonumber, fmod, modf, tobit = tonumber, math.fmod, math.modf, bit.tobit

-- LuaJIT converts an integer argument to 32 bits, and gives -2^31 if it does not fit. Lua 5.1 on
-- x86-64 converts it to 64 bits, and gives -2^63. These functions adapt an argument to that, and
-- leave anything but a large number to the library.

-- A string position keeps all 64 bits. No string is so long that clamping it changes a result.
local function position(value)
  local number = tonumber(value)
  if not number or (number < 2^31 and number > -2^31) then return value end
  return (number > 0 and number < 2^63) and 2^31 - 1 or 1 - 2^31
end

-- A count or an index keeps the lower 32 bits.
local function int(value)
  local number = tonumber(value)
  if not number or (number < 2^31 and number > -2^31) then return value end
  return (number < 2^63 and number > -2^63) and tobit(fmod(modf(number), 2^32)) or 0
end

local targets = {}
local visible = {}

local function refuse()
  error("Attempt to modify a readonly table", 2)
end

local function protect(target, proxy, metatable)
  targets[proxy] = target
  return setmetatable(proxy, { __index = target, __newindex = refuse, __metatable = metatable })
end

local sealed = protect({}, {}, false)

local function guarded(write)
  return function(t, ...)
    if targets[t] then return refuse() end
    return write(t, ...)
  end
end

visible.rawset = guarded(rawset)
visible.setmetatable = guarded(setmetatable)
table.sort = guarded(sort)

function table.insert(t, ...)
  if targets[t] then return refuse() end
  if select("#", ...) ~= 2 then return insert(t, ...) end
  local index, value = ...
  return insert(t, int(index), value)
end

function visible.rawget(t, key)
  return rawget(targets[t] or t, key)
end

local function next_of_proxy(proxy, key)
  return next(targets[proxy], key)
end

function visible.pairs(t)
  if targets[t] then return next_of_proxy, t, nil end
  return pairs(t)
end

-- redis.call raises a table, but scripts expect pcall to return a message.
local function unwrap_error(ok, ...)
  if not ok and type((...)) == "table" and type(rawget(..., "err")) == "string" then
    return false, rawget(..., "err")
  end
  return ok, ...
end

function visible.pcall(...)
  return unwrap_error(pcall(...))
end

-- The handler runs after unwinding. A real one could run inside the hook, where nothing stops it.
local function handle_error(handler, ok, ...)
  if ok then return true, ... end
  return false, (select(2, pcall(handler, (...))))
end

function visible.xpcall(body, handler)
  return handle_error(handler, pcall(body))
end

-- Each coroutine runs some Lua code, so that the hook sees how deeply they nest.
for _, name in next, { "create", "wrap" } do
  local start = coroutine[name]
  coroutine[name] = function(body)
    if type(body) ~= "function" then return start(body) end
    return start(function(...) return body(...) end)
  end
end

-- As a __tostring metamethod, the native function would tail-call itself without reaching the hook.
function visible.tostring(...)
  return tostring(...)
end

function visible.load(reader, name)
  local pieces = {}
  for piece in reader do
    if piece == "" then break end
    pieces[#pieces + 1] = piece
  end
  return loadstring(concat(pieces), name or "=(load)")
end

-- Tuning the collector would affect other clients' scripts.
function visible.collectgarbage(option, size)
  if option == nil or option == "collect" or option == "count" or option == "step" then
    return collectgarbage(option, size)
  end
  return 0
end

function cjson.new()
  return visible.cjson
end

-- Lua 5.1 has these aliases, and LuaJIT does not.
math.mod = math.fmod
string.gfind = string.gmatch

-- Lua 5.1 ignores the further arguments that LuaJIT gives a meaning.
local log, rep = math.log, string.rep
function math.log(x) return log(x) end
function string.rep(text, count) return rep(text, int(count)) end

local byte, find, gsub, match, sub = string.byte, string.find, string.gsub, string.match, string.sub
local remove, unpack = table.remove, unpack
function string.byte(s, i, j) return byte(s, i and position(i), j and position(j)) end
function string.sub(s, i, j) return sub(s, position(i), j and position(j)) end
function string.find(s, pattern, i, plain) return find(s, pattern, i and position(i), plain) end
function string.match(s, pattern, i) return match(s, pattern, i and position(i)) end
function string.gsub(s, pattern, new, n) return gsub(s, pattern, new, n and int(n)) end
function table.concat(t, sep, i, j) return concat(t, sep, i and int(i), j and int(j)) end
function table.remove(t, index) return remove(t, index and int(index)) end
function visible.unpack(t, i, j) return unpack(t, i and int(i), j and int(j)) end

for name in ([[_G _VERSION assert error gcinfo getmetatable ipairs loadstring next rawequal select
    tonumber type __arg __list __results]]):gmatch("%S+") do
  visible[name] = G[name]
end

local table_functions = {}
for name in ("concat foreach foreachi getn insert maxn remove sort"):gmatch("%S+") do
  table_functions[name] = table[name]
end
table = table_functions
string.dump = nil

for name in ("bit cjson cmsgpack coroutine math os redis string struct table"):gmatch("%S+") do
  visible[name] = protect(G[name], {}, sealed)
end
visible.server = visible.redis
getmetatable("").__metatable = protect({ __index = visible.string }, {}, sealed)

setmetatable(visible, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

for name in next, G do
  G[name] = nil
end
protect(visible, G, sealed)
return visible
