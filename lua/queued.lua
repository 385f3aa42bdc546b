-- Reports whether a lock is being handed over among processes that queue, so that one who polls would never find it free.
-- It changes nothing. KEYS[1] lock; KEYS[2] queue
-- ARGV[1] what follows the UUID in the value of a holder that does not queue
-- Returns 1 somebody waits in the queue, and the holder is a Locker that queues; 0 otherwise.
local value = read(KEYS[1])
local suffix = type(value) == 'string' and string.match(value, '/%x+%-%x+%-%x+%-%x+%-%x+([^/]*)$')
if not suffix or string.sub(suffix, 1, #ARGV[1]) == ARGV[1] then return 0 end
return redis.call('ZRANGE', KEYS[2], 0, 0)[1] and 1 or 0
