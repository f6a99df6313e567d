-- A rate limiter with a fixed window.
local n = redis.call('INCR', KEYS[1])
if n == 1 then redis.call('PEXPIRE', KEYS[1], 3600000) end
return n
