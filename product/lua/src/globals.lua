-- Arranges the globals as scripts see them: everything is read-only, and what is not listed here is
-- gone. The chunk gets the key under which a read-only table's metatable has the contents, and
-- returns the table of globals and its contents, and for function libraries the table of globals
-- and a function to call when one is loaded.
--
-- Levels 0 and 1 run this chunk without the lines that are marked for level 2. All other code must
-- stay as it is: its allocations decide addresses, and so the order of `pairs` in old log entries.
local mark = ...

local refuse, missing = refuse, missing

local function seal(contents)
  return setmetatable({}, { __index = contents, __newindex = refuse, [mark] = contents })
end

local known = {
  functions = {
    'assert', 'collectgarbage', 'error', 'gcinfo', 'getmetatable', 'ipairs', 'load', 'loadstring',
    'next', 'pairs', 'pcall', 'rawequal', 'rawget', 'rawset', 'select', 'setmetatable', 'tonumber',
    'tostring', 'type', 'unpack', 'xpcall', '_VERSION',
  },
  libraries = {
    'bit', 'cjson', 'cmsgpack', 'coroutine', 'math', 'redis', 'string', 'struct', 'table',
    'os', -- level 2
  },
}

for name, value in pairs {
  REDIS_VERSION = '7.0.15', REDIS_VERSION_NUM = 0x0007000f,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
} do
  redis[name] = value
end
redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = '7.4.0', 0x00070400 -- level 2
redis.VALKEY_VERSION, redis.VALKEY_VERSION_NUM = '7.2.5', 0x00070205 -- level 2
redis.SERVER_NAME = 'flotilla' -- level 2
cjson._NAME, cjson._VERSION = 'cjson', '2.1.0'
cjson.null = cjson.decode('null')
cmsgpack._NAME, cmsgpack._VERSION = 'cmsgpack', 'lua-cmsgpack 0.4.0'

math.pi, math.huge = 3.14159265358979323846, 1 / 0

-- Of functions that a library registers; scripts don't have it.
local register_function = redis.register_function
redis.register_function = nil

local function copy(contents, but)
  local new = {}
  for name, value in pairs(contents) do new[name] = value end
  for _, name in ipairs(but) do new[name] = nil end
  return new
end

local contents = { KEYS = {}, ARGV = {} }
for _, name in ipairs(known.functions) do contents[name] = _G[name] end
for _, name in ipairs(known.libraries) do contents[name] = seal(_G[name]) end
contents.server = contents.redis -- level 2
getmetatable('').__metatable = seal { __index = contents.string }

-- Functions have the same globals but for these.
local running = copy(contents, { 'KEYS', 'ARGV' })
running.redis = seal(copy(redis, { 'breakpoint', 'debug', 'replicate_commands' }))
running.server = running.redis -- level 2

local function finish(contents, globals)
  contents._G = globals
  setmetatable(contents, { __index = missing, __metatable = seal { __index = missing } })
end

local globals = seal(contents)
finish(contents, globals)

-- While a library is being loaded there is little: it can only register functions.
local loading = { redis = { register_function = register_function, log = redis.log } }
for name, value in pairs(redis) do
  if string.find(name, '^LOG_') or string.find(name, '^REDIS_') then loading.redis[name] = value end
  if name:find('^VALKEY_') or name:find('^SERVER_') then loading.redis[name] = value end -- level 2
end
setmetatable(loading.redis, { __index = missing, __metatable = seal { __index = missing } })
loading.redis = seal(loading.redis)
loading.server = loading.redis -- level 2
setmetatable(loading, { __index = missing, __metatable = seal { __index = missing } })

local library = { __index = loading, __newindex = refuse, [mark] = loading }
local library_globals = setmetatable({}, library)
finish(running, library_globals)
local function end_loading()
  library.__index, library[mark] = running, running
end

return globals, contents, library_globals, end_loading
