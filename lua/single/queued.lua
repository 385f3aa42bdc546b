-- Reports whether one who polls might never find a lock free: it is shared, or handed over among processes that queue.
-- It changes nothing. KEYS[1] lock; KEYS[2] queue
-- ARGV[1] what follows the UUID in the value of a holder that does not queue
-- Returns 1 the lock is a group's, or somebody waits in the queue and the holder is a Locker that queues; 0 otherwise.
local value = read(KEYS[1])
local suffix = type(value) == 'string' and string.match(value, '/%x+%-%x+%-%x+%-%x+%-%x+([^/]*)$')
if suffix and string.sub(suffix, -6) == '.group' then return 1 end
if not suffix or string.sub(suffix, 1, #ARGV[1]) == ARGV[1] then return 0 end
return redis.call('ZRANGE', KEYS[2], 0, 0)[1] and 1 or 0
