-- Deletes the latest tick of a job, unless it is before a time.
-- KEYS[1] the tick; ARGV[1] that time; both in ms of Unix time
-- Returns {the tick before this call, '' for none; 1 if it was deleted, else 0}; an error for other data.
local last = read(KEYS[1])
if type(last) == 'table' then return last end
if last and not tonumber(last) then return redis.error_reply('ERR the latest tick is not a number') end
if last and tonumber(last) >= tonumber(ARGV[1]) then return {last, redis.call('DEL', KEYS[1])} end
others(KEYS[1], last)
return {last or '', 0}
