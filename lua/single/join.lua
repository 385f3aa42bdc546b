-- What most waits in a crowd begin with: the first call of a waiter whose process has others in this queue. Their
-- calls watch the lock and keep the keys alive. It must not be sent twice. It stands before wait.lua.
-- KEYS[2], KEYS[3], ARGV[1], ARGV[2], ARGV[4], ARGV[6] as there, times in ms; ARGV[7] is 1 for such a call
-- Returns {3, ticket} queued, without the ticket if it was already; or, if the queue is empty, goes on with wait.lua.
if ARGV[7] == '1' then
  local last = redis.call('ZRANGE', KEYS[2], '-1', '-1', 'WITHSCORES')
  if last[1] then
    local now = time()
    if redis.call('HSET', KEYS[3], ARGV[1], entry(ARGV[2], now + ARGV[4], ARGV[6])) == 1 then
      -- The key is new if it was evicted. An expiry that it has must stay: presence.lua finds a stall by it.
      if redis.call('PTTL', KEYS[3]) < 0 then redis.call('PEXPIRE', KEYS[3], '5000') end
      return {3, append(KEYS[2], ARGV[1], last, now)}
    end
    return {3}
  end
end
