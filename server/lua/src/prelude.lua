-- The sandbox: what scripts see.
--
-- It has no `newproxy`, whose `__gc` would run inside the garbage collector, no `getfenv` and `setfenv`, and no way to
-- change a table or metatable that the scripts of other users see.
local version, shared, redis, bit, cjson, cmsgpack, struct = ...

-- Tables that scripts share can be read only.
local function refuse() error('Attempt to modify a readonly table', 2) end
local function readable(content)
  local front = setmetatable({}, { __index = content, __newindex = refuse, __metatable = false })
  shared[front] = true
  return front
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
-- What a script has done is always told to others as its effects.
function redis.replicate_commands() return true end
function redis.set_repl() end
function redis.breakpoint() return false end
function redis.debug() end
redis.REPL_NONE, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_AOF, redis.REPL_ALL = 0, 1, 1, 2, 3
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = version, 0
for part in version:gmatch('%d+') do redis.REDIS_VERSION_NUM = redis.REDIS_VERSION_NUM * 256 + part end
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3

local readable_redis = readable(redis)
local globals = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, loadstring = loadstring, next = next,
  pairs = pairs, pcall = pcall, rawequal = rawequal, rawget = rawget, rawset = rawset, select = select,
  setmetatable = setmetatable, tonumber = tonumber, tostring = tostring, type = type, unpack = unpack,
  xpcall = xpcall, _VERSION = _VERSION, redis = readable_redis, server = readable_redis,
  coroutine = readable(coroutine), math = readable(math), os = readable({ clock = os.clock }),
  string = readable(string), table = readable(table),
  bit = readable(bit), cjson = readable(cjson), cmsgpack = readable(cmsgpack), struct = readable(struct),
}
function globals.gcinfo() return collectgarbage('count') end
function globals.collectgarbage(what) return what == 'count' and collectgarbage('count') or 0 end

-- The pieces are joined first, so that no code of the script runs inside the parser.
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
getmetatable('').__metatable = false

local scope = readable(globals)
globals._G = scope
local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end
setmetatable(globals, { __index = missing })

return { redis, globals, readable, refuse, missing }, scope, readable_redis
