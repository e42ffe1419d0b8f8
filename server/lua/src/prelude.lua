-- What scripts see of Lua and of the server: made once per interpreter, and read-only from then on.

local server = ...
local error, next, rawget, setmetatable, tostring, type = error, next, rawget, setmetatable, tostring, type
local pcall, xpcall, collectgarbage, load, resume = pcall, xpcall, collectgarbage, load, coroutine.resume
local plain, ended, is_killed, protect = server.plain, server.ended, server.is_killed, server.protect

local function pick(from, names)
  local picked = {}
  for name in names:gmatch('%S+') do
    picked[name] = from[name]
  end
  return picked
end

local allowed = pick(_G, [[
  _G _VERSION assert coroutine error gcinfo getmetatable ipairs loadstring math next pairs rawequal rawget rawset select
  setmetatable string table tonumber tostring type unpack]])
allowed.os = pick(os, 'clock')
for name in next, _G do
  _G[name] = allowed[name]
end
for name, library in next, server.libraries do
  _G[name] = library
end
_G.server = redis

-- The results of a protected call: an error of the server as a table, and no error at all for a script that is to end.
local function settled(ok, ...)
  if ok then
    return ok, ...
  end
  ended()
  return ok, plain((...))
end

-- The results of `pcall` as Redis has them: an error of the server is its text.
local function flat(ok, ...)
  if ok then
    return ok, ...
  end
  local _, err = settled(ok, ...)
  if type(err) == 'table' and type(rawget(err, 'err')) == 'string' then
    return ok, rawget(err, 'err')
  end
  return ok, err
end

function _G.pcall(f, ...)
  return flat(pcall(f, ...))
end

function _G.xpcall(f, handler)
  return settled(xpcall(f, function(err)
    -- The kill is raised in a hook, where no further hook could stop the handler.
    if is_killed() then
      return err
    end
    return handler(plain(err))
  end))
end

function _G.load(...)
  return settled(load(...))
end

function coroutine.resume(...)
  return settled(resume(...))
end

function _G.collectgarbage(option, argument)
  -- The interpreter is everybody's: how it collects is not for one script to say.
  if option == nil or option == 'collect' or option == 'count' or option == 'step' then
    return collectgarbage(option, argument)
  end
  return 0
end

local strict = protect({
  __index = function(_, name)
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
setmetatable(_G, strict)
protect(getmetatable(''))
for _, value in next, _G do
  if type(value) == 'table' then
    protect(value)
  end
end

-- Functions have the same globals, but a cjson of their own, whose settings scripts do not share.
local function_globals = {}
for name, value in next, _G do
  function_globals[name] = value
end
function_globals._G = function_globals
function_globals.cjson = protect(server.function_cjson)
protect(setmetatable(function_globals, strict))

-- What the code of a function library sees while it loads: the table `redis`, without anything that runs a command.
-- Returns the library's environment, its metatable, and the globals that the caller later shows it through that.
return function(register)
  local api = pick(redis, 'log LOG_DEBUG LOG_VERBOSE LOG_NOTICE LOG_WARNING REDIS_VERSION REDIS_VERSION_NUM')
  api.register_function = register
  protect(setmetatable(api, strict))
  local meta = { __index = setmetatable({ redis = api, server = api }, strict) }
  return protect(setmetatable({}, meta)), meta, function_globals
end
