-- Function libraries.
--
-- A library's code runs once per shard, when it is loaded, and registers its functions. Those
-- functions later run with the same globals as scripts.
local redis, globals, readonly, reject_write, missing = unpack(...)

local FLAGS = {
  ['no-writes'] = true, ['allow-oom'] = true, ['allow-stale'] = true, ['no-cluster'] = true,
  ['allow-cross-slot-keys'] = true,
}
local OPTIONS = { function_name = 'string', callback = 'function', description = 'string', flags = 'table' }

-- The functions registered so far by the library being loaded.
local registered

local function fail(text) error({ err = 'ERR ' .. text }) end

-- As in Lua's C API, a number is accepted as a string.
local function has_type(value, expected)
  return type(value) == expected or expected == 'string' and type(value) == 'number'
end

local function read_options(given)
  local options = {}
  for name, value in pairs(given) do
    name = type(name) == 'string' and name:lower() or name
    local expected = OPTIONS[name]
    if not expected then fail('unknown argument given to redis.register_function') end
    if not has_type(value, expected) then
      fail(expected == 'table' and 'flags argument to redis.register_function must be a table representing function flags'
        or name .. ' argument given to redis.register_function must be a ' .. expected)
    end
    options[name] = value
  end
  if not options.function_name then fail('redis.register_function must get a function name argument') end
  if not options.callback then fail('redis.register_function must get a callback argument') end
  return options
end

local function register(...)
  local count, name, callback = select('#', ...), ...
  local options
  if not registered then fail('redis.register_function can only be called on FUNCTION LOAD command') end
  if count == 1 then
    if type(name) ~= 'table' then
      fail('calling redis.register_function with a single argument is only applicable to Lua table '
        .. '(representing named arguments).')
    end
    options = read_options(name)
  elseif count == 2 then
    if not has_type(name, 'string') then fail('first argument to redis.register_function must be a string') end
    if type(callback) ~= 'function' then
      fail('second argument to redis.register_function must be a function')
    end
    options = { function_name = name, callback = callback }
  else
    fail('wrong number of arguments to redis.register_function')
  end
  name, callback = tostring(options.function_name), options.callback
  if not name:find('^[%w_]+$') then
    fail('Library names can only contain letters, numbers, or underscores(_) and must be at least one character long')
  end
  local flags = {}
  for _, flag in ipairs(options.flags or {}) do
    if not FLAGS[flag] then fail('unknown flag given') end
    flags[#flags + 1] = flag
  end
  for _, other in ipairs(registered) do
    if other.name:lower() == name:lower() then fail('Function already exists in the library') end
  end
  registered[#registered + 1] = {
    name = name, flags = flags, description = options.description and tostring(options.description),
    callback = callback, run = function(keys, arguments) return callback(keys, arguments) end,
  }
end

-- The only API available while a library is loading.
local api = setmetatable({ register_function = register }, { __index = missing })
for name, value in pairs(redis) do
  if name == 'log' or name:find('^LOG_') or name:find('_VERSION') then api[name] = value end
end
api = readonly(api)
local while_loading = setmetatable({ redis = api, server = api }, { __index = missing })

local view = { __index = globals, __newindex = reject_write, __metatable = false }
local scope = setmetatable({}, view)

local function begin_library(run)
  registered, view.__index = {}, while_loading
  run()
end

-- Must run even if loading fails. Returns the registered functions.
local function end_library()
  local all = registered
  registered, view.__index = nil, globals
  return all
end

return scope, begin_library, end_library
