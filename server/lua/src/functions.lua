-- Libraries of functions.
--
-- The text of a library runs once, when a core learns it, and names the functions. Later they see what scripts see.
local redis, globals, readable, refuse, missing = unpack(...)

local FLAGS = {
  ['no-writes'] = true, ['allow-oom'] = true, ['allow-stale'] = true, ['no-cluster'] = true,
  ['allow-cross-slot-keys'] = true,
}
local OPTIONS = { function_name = 'string', callback = 'function', description = 'string', flags = 'table' }

-- What the library has named that is being loaded.
local found

local function fail(text) error({ err = 'ERR ' .. text }) end

-- Numbers are texts, too.
local function is_of(value, wanted)
  return type(value) == wanted or wanted == 'string' and type(value) == 'number'
end

local function read_options(given)
  local options = {}
  for name, value in pairs(given) do
    name = type(name) == 'string' and name:lower() or name
    local wanted = OPTIONS[name]
    if not wanted then fail('unknown argument given to redis.register_function') end
    if not is_of(value, wanted) then
      fail(wanted == 'table' and 'flags argument to redis.register_function must be a table representing function flags'
        or name .. ' argument given to redis.register_function must be a ' .. wanted)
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
  if not found then fail('redis.register_function can only be called on FUNCTION LOAD command') end
  if count == 1 then
    if type(name) ~= 'table' then
      fail('calling redis.register_function with a single argument is only applicable to Lua table '
        .. '(representing named arguments).')
    end
    options = read_options(name)
  elseif count == 2 then
    if not is_of(name, 'string') then fail('first argument to redis.register_function must be a string') end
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
  for _, other in ipairs(found) do
    if other.name:lower() == name:lower() then fail('Function already exists in the library') end
  end
  found[#found + 1] = {
    name = name, flags = flags, description = options.description and tostring(options.description),
    run = function(keys, arguments) return callback(keys, arguments) end,
  }
end

-- All that a library sees while it is loaded.
local api = setmetatable({ register_function = register }, { __index = missing })
for name, value in pairs(redis) do
  if name == 'log' or name:find('^LOG_') or name:find('_VERSION') then api[name] = value end
end
api = readable(api)
local while_loading = setmetatable({ redis = api, server = api }, { __index = missing })

local view = { __index = globals, __newindex = refuse, __metatable = false }
local scope = setmetatable({}, view)

local function begin_library(run)
  found, view.__index = {}, while_loading
  run()
end

-- Follows in any case, and returns what the library has registered.
local function end_library()
  local all = found
  found, view.__index = nil, globals
  return all
end

return scope, begin_library, end_library
