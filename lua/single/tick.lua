-- Reads the latest tick of a job that has succeeded, and raises it.
-- KEYS[1] the tick, in ms of Unix time
-- ARGV[1], if given: a tick that has succeeded; ARGV[2] ms that it is remembered
-- Returns {the tick before this call, '' for none; the server's time in ms; ms that the record still lasts}; an error for other data.
local last = read(KEYS[1])
if type(last) == 'table' then return last end
if last and not tonumber(last) then return redis.error_reply('ERR the latest tick is not a number') end
if ARGV[1] and (not last or tonumber(last) <= tonumber(ARGV[1])) then
  redis.call('PEXPIRE', KEYS[1], ARGV[2]) -- after a write, a full server lets a script go on
  redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
else
  others(KEYS[1], last)
end
return {last or '', time(), redis.call('PTTL', KEYS[1])}
