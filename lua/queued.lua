-- Reports whether a lock is being handed over among processes that queue, so that one who polls would never find it free.
-- A holder that does not queue has a value that ends in ARGV[1]. It changes nothing.
-- KEYS[1] lock; KEYS[2] queue
-- Returns 1 somebody waits in the queue, and the holder is one that queues; 0 otherwise.
local value = read(KEYS[1])
if type(value) ~= 'string' or string.sub(value, -#ARGV[1]) == ARGV[1] then return 0 end
return redis.call('ZRANGE', KEYS[2], 0, 0)[1] and 1 or 0
