-- Adds a job to the index of its prefix, and drops a few entries that have expired.
-- KEYS[1] the index: a sorted set of jobs, by the ms of Unix time at which their records expire
-- ARGV[1] the job's key; ARGV[2] ms that it stays; ARGV[3] the most entries: beyond that, the one that expires first is dropped
-- Returns 1.
local now = time()
redis.call('ZADD', KEYS[1], string.format('%.0f', now + ARGV[2]), ARGV[1])
if redis.call('PTTL', KEYS[1]) < tonumber(ARGV[2]) then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
local first = redis.call('ZRANGE', KEYS[1], 0, 9, 'WITHSCORES')
for i = 1, #first, 2 do
  if tonumber(first[i + 1]) < now then redis.call('ZREM', KEYS[1], first[i]) end
end
if redis.call('ZCARD', KEYS[1]) > tonumber(ARGV[3]) then redis.call('ZPOPMIN', KEYS[1]) end
return 1
