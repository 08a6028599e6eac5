-- The globals of scripts. A script sees each shared table through an empty, read-only proxy.
--
-- Lua calls no hook within a C function. Those that could run for long, or overflow, are guarded or replaced here.

local caught, compile = ...
local error, pcall, select, tonumber, type, unpack = error, pcall, select, tonumber, type, unpack
local concat, insert, remove, sort = table.concat, table.insert, table.remove, table.sort
local find, gsub, rep, sub = string.find, string.gsub, string.rep, string.sub
local create, resume = coroutine.create, coroutine.resume

-- No table within the memory limit has more items.
local ITEMS_MAX = 2 ^ 22

local globals, hidden = {}, {}

local function refuse()
  error("Attempt to modify a readonly table")
end

local function protect(target)
  local proxy = setmetatable({}, { __index = target, __newindex = refuse, __metatable = false })
  hidden[proxy] = target
  return proxy
end

local environment = protect(globals)

local function text(value, index, name)
  if type(value) ~= "string" and type(value) ~= "number" then
    error(("bad argument #%d to '%s' (string expected, got %s)"):format(index, name, type(value)))
  end
  return value .. ""
end

-- Shared state

function globals.rawget(target, key)
  return rawget(hidden[target] or target, key)
end

function globals.rawset(target, key, value)
  return hidden[target] and refuse() or rawset(target, key, value)
end

function globals.collectgarbage(option)
  return (option == nil or option == "collect" or option == "count" or option == "step") and collectgarbage(option) or 0
end

function globals.loadstring(source)
  local compiled, message = compile(text(source, 1, "loadstring"))
  if not compiled then return nil, message end
  return setfenv(compiled, environment)
end

function globals.load(read)
  local pieces = {}
  for piece in read do
    if piece == "" then break end
    insert(pieces, piece)
  end
  return globals.loadstring(concat(pieces))
end

-- Errors. Each passes through `caught`. A handler runs after the unwinding, because hooks may be off before it.

local function finish(handle, succeeded, ...)
  if succeeded then return true, ... end
  return false, handle(caught((...)))
end

local function as_text(failure)
  return type(failure) == "table" and type(rawget(failure, "err")) == "string" and failure.err or failure
end

local function raise(failure)
  error(failure, 0)
end

function globals.pcall(...)
  return finish(as_text, pcall(...))
end

function globals.xpcall(run, handle)
  return finish(function(failure) return (select(2, globals.pcall(handle, failure))) end, pcall(run))
end

function coroutine.resume(...)
  return finish(function(failure) return failure end, resume(...))
end

function coroutine.wrap(run)
  local thread = create(run)
  return function(...) return select(2, finish(raise, resume(thread, ...))) end
end

-- Tables

local function is_far(index)
  index = tonumber(index)
  return index and not (index > -ITEMS_MAX and index < ITEMS_MAX)
end

local function check_range(list, index)
  if is_far(index) or type(list) == "table" and #list >= ITEMS_MAX then error("position out of bounds") end
end

function globals.unpack(list, first, last)
  if first and (is_far(first) or is_far(last or #list)) then error("too many results to unpack") end
  return unpack(list, first, last)
end

function table.insert(list, ...)
  if select("#", ...) > 1 then check_range(list, ...) end
  insert(list, ...)
end

function table.remove(list, index)
  if index then check_range(list) end
  return remove(list, index)
end

function table.sort(list, is_before)
  sort(list, is_before and function(a, b) return is_before(a, b) end or function(a, b) return a < b end)
end

for _, name in ipairs({ "foreach", "foreachi" }) do
  local each = table[name]
  table[name] = function(list, visit) return each(list, function(key, value) return visit(key, value) end) end
end

-- Strings. `find` is that of pattern.rs.

function string.rep(piece, count)
  return piece == "" and "" or rep(piece, count)
end

function string.gmatch(subject, pattern)
  subject, pattern = text(subject, 1, "gmatch"), gsub(text(pattern, 2, "gmatch"), "^^", "%%^")
  local from = 1
  local function advance(first, last, ...)
    if not first then return end
    from = (last < first and first or last) + 1
    if ... then return ... end
    return sub(subject, first, last)
  end
  return function()
    if from <= #subject + 1 then return advance(find(subject, pattern, from)) end
  end
end

-- A function of the whole match and its captures.
local function replacer(with)
  local kind = type(with)
  if kind == "function" then return function(_, ...) return with(...) end end
  if kind == "table" then return function(_, key) return with[key] end end
  if kind ~= "string" and kind ~= "number" then error("bad argument #3 to 'gsub' (string/function/table expected)") end
  if not find(with, "%", 1, true) then return function() return with end end
  return function(...)
    local captures = { ... }
    return gsub(with, "%%(.)", function(mark)
      return tonumber(mark) and (captures[mark + 1] or error("invalid capture index")) or mark
    end)
  end
end

function string.gsub(subject, pattern, with, most)
  subject, pattern = text(subject, 1, "gsub"), text(pattern, 2, "gsub")
  most = math.min(math.floor(most or math.huge), sub(pattern, 1, 1) == "^" and 1 or math.huge)
  local replace, pieces, count, from, copied = replacer(with), {}, 0, 1, 0
  local function advance(first, last, capture, ...)
    if not first then return false end
    local whole = sub(subject, first, last)
    local new = replace(whole, capture or whole, ...) or whole
    if type(new) ~= "string" and type(new) ~= "number" then
      error("invalid replacement value (a " .. type(new) .. ")")
    end
    count = count + 1
    pieces[count] = sub(subject, copied + 1, first - 1) .. new
    from, copied = (last < first and first or last) + 1, last
    return from <= #subject + 1
  end
  while count < most and advance(find(subject, pattern, from)) do end
  return concat(pieces) .. sub(subject, copied + 1), count
end

string.gfind = string.gmatch

-- What scripts see

for name in ([[_VERSION assert error gcinfo getmetatable ipairs next pairs rawequal select setmetatable tonumber
  tostring type]]):gmatch("%S+") do
  globals[name] = _G[name]
end
for name in ("bit cjson cmsgpack coroutine math redis string struct table"):gmatch("%S+") do
  globals[name] = protect(_G[name])
end
globals._G, globals.server = environment, globals.redis
getmetatable("").__metatable = protect({ __index = globals.string })
setmetatable(globals, {
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
  end,
})

local function run(script, keys, args)
  globals.KEYS, globals.ARGV = keys, args
  local has_returned, value = xpcall(setfenv(script, environment), caught)
  globals.KEYS, globals.ARGV = nil, nil
  return has_returned, value
end

-- The functions of `table` write past a metatable.
local function is_clean()
  for proxy in next, hidden do
    if next(proxy) ~= nil then return false end
  end
  return true
end

return run, is_clean
