-- Takes a job through a queue: stores it, claims it under a lock, and records its result.
local queue = KEYS[1]

local function announce(id, state)
  redis.call('XADD', queue .. ':log', 'MAXLEN', '~', 100, '*', 'job', id, 'state', state)
end

local function submit(task)
  local id = redis.call('INCR', queue)
  redis.call('HSET', queue .. ':' .. id, 'task', cmsgpack.pack(task), 'tries', 0)
  redis.call('LPUSH', queue .. ':ready', id)
  announce(id, 'ready')
end

local function claim()
  local id = redis.call('LMOVE', queue .. ':ready', queue .. ':claimed', 'RIGHT', 'LEFT')
  local job = queue .. ':' .. id
  redis.call('SET', job .. ':owner', 'worker', 'PX', 30000)
  redis.call('HINCRBY', job, 'tries', 1)
  announce(id, 'claimed')
  return id, cmsgpack.unpack(redis.call('HMGET', job, 'task', 'tries')[1])
end

local function settle(id, result)
  local job = queue .. ':' .. id
  redis.call('DEL', job .. ':owner')
  redis.call('LREM', queue .. ':claimed', -1, id)
  redis.call('HSET', job, 'result', cjson.encode(result))
  announce(id, 'done')
  return redis.call('ZADD', queue .. ':done', id, id)
end

submit { verb = 'double', number = 21 }
local id, task = claim()
return settle(id, { number = 2 * task.number })
