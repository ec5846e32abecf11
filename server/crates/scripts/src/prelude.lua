-- The sandbox: the globals available to scripts.
--
-- It omits `newproxy`, whose `__gc` would run inside the garbage collector, and `getfenv` and
-- `setfenv`. A script cannot modify any table or metatable that other users' scripts can see.
local version, shared, redis, bit, cjson, cmsgpack, struct = ...

-- Shared tables are exposed through read-only proxies.
local function reject_write() error('Attempt to modify a readonly table', 2) end
-- What `getmetatable` returns for a proxy.
local sealed = setmetatable({}, { __newindex = reject_write, __metatable = false })
shared[sealed] = true
local contents = {}
local function readonly(content)
  local proxy = setmetatable({}, { __index = content, __newindex = reject_write, __metatable = sealed })
  shared[proxy], contents[proxy] = true, content
  return proxy
end

-- Raw reads look through a proxy. They must never return the table behind it.
local next, rawget, type = next, rawget, type
local function reject_argument(name, value)
  error("bad argument #1 to '" .. name .. "' (table expected, got " .. type(value) .. ')', 3)
end
local function proxy_next(table, key)
  if type(table) ~= 'table' then reject_argument('next', table) end
  return next(contents[table] or table, key)
end
local function proxy_pairs(table)
  if type(table) ~= 'table' then reject_argument('pairs', table) end
  return contents[table] and proxy_next or next, table, nil
end
local function proxy_rawget(table, key)
  if type(table) ~= 'table' then reject_argument('rawget', table) end
  return rawget(contents[table] or table, key)
end

function redis.error_reply(text)
  if type(text) ~= 'string' then return { err = 'ERR wrong number or type of arguments' } end
  text = text:gsub('^%-', ''):gsub('[\r\n]+$', '')
  return { err = text:find(' ', 1, true) and text or 'ERR ' .. text }
end
function redis.status_reply(text)
  if type(text) ~= 'string' then return { err = 'ERR wrong number or type of arguments' } end
  return { ok = text }
end
-- Scripts are always replicated by their effects, so these are no-ops.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.breakpoint() return false end
function redis.debug() end
redis.REPL_NONE, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_AOF, redis.REPL_ALL = 0, 1, 1, 2, 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = version, 0
for part in version:gmatch('%d+') do redis.REDIS_VERSION_NUM = redis.REDIS_VERSION_NUM * 256 + part end
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3

local readonly_redis = readonly(redis)
local globals = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, loadstring = loadstring,
  next = proxy_next, pairs = proxy_pairs, rawget = proxy_rawget,
  pcall = pcall, rawequal = rawequal, rawset = rawset, select = select,
  setmetatable = setmetatable, tonumber = tonumber, tostring = tostring, type = type, unpack = unpack,
  xpcall = xpcall, _VERSION = _VERSION, redis = readonly_redis, server = readonly_redis,
  coroutine = readonly(coroutine), math = readonly(math), os = readonly({ clock = os.clock }),
  string = readonly(string), table = readonly(table),
  bit = readonly(bit), cjson = readonly(cjson), cmsgpack = readonly(cmsgpack), struct = readonly(struct),
}
function globals.gcinfo() return collectgarbage('count') end
function globals.collectgarbage(what) return what == 'count' and collectgarbage('count') or 0 end

-- Concatenate the chunks first, so that no script code runs inside the parser.
local function read_all(read)
  local pieces = {}
  for piece in read do
    if piece == '' then break end
    if type(piece) ~= 'string' and type(piece) ~= 'number' then error('reader function must return a string', 0) end
    pieces[#pieces + 1] = piece
  end
  return table.concat(pieces)
end
function globals.load(read, name)
  local is_read, source = pcall(read_all, read)
  if not is_read then return nil, source end
  return loadstring(source, name or '=(load)')
end

string.dump = nil
getmetatable('').__metatable = readonly({ __index = globals.string })

local scope = readonly(globals)
globals._G = scope
local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end
setmetatable(globals, { __index = missing })

return { redis, globals, readonly, reject_write, missing }, scope, readonly_redis
