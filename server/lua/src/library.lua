-- What the code of a function library sees while it loads: the table `redis`, without anything that runs a command.
-- Returns the library's environment, and its metatable, through which the caller later shows it what scripts see.

local register, redis = ...
local error, next, setmetatable, tostring = error, next, setmetatable, tostring

local function refuse()
  error('Attempt to modify a readonly table', 2)
end

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local function view(of)
  local meta = { __index = setmetatable(of, { __index = missing }), __newindex = refuse, __metatable = false }
  return setmetatable({}, meta), meta
end

local api = { register_function = register }
for _, name in next, {
  'log', 'LOG_DEBUG', 'LOG_VERBOSE', 'LOG_NOTICE', 'LOG_WARNING', 'REDIS_VERSION', 'REDIS_VERSION_NUM',
} do
  api[name] = redis[name]
end
api = view(api)

return view({ redis = api, server = api })
