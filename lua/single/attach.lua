-- Takes a lock that was left by detach.lua. The value changes, so one of several has it.
-- KEYS[1] lock; for a fenced lock, whose token stays: KEYS[2] fence counter, KEYS[3] claim, see detach.lua
-- ARGV[1] value of the owner that has left it; ARGV[2] the new owner's; ARGV[3] least TTL in ms: the call may yet be undone
-- Returns {1, token, former PTTL, claim's owner or ''} taken; {2, token, PTTL, the same} the new owner's already (token '0': no counter);
--         {0, value, PTTL in ms} somebody else's, or never left; {0, '', -2} absent;
--         an error for another type, or when there is no token to stay: then nothing has been taken.
local value = read(KEYS[1])
if type(value) == 'table' then return value end
local token = KEYS[2] and read(KEYS[2]) or '0'
local claimant = KEYS[3] and redis.call('HGET', KEYS[3], ARGV[1]) or ''
others(KEYS[1], value)
if value == ARGV[2] then return {2, token, redis.call('PTTL', KEYS[1]), claimant} end
if value ~= ARGV[1] .. '.detached' then
  return {0, string.sub(value or '', 1, 256), redis.call('PTTL', KEYS[1])}
end
if KEYS[2] and (tonumber(token) or 0) <= 0 then return redis.error_reply('ERR the lock has no token') end
local left = redis.call('PTTL', KEYS[1])
redis.call('SET', KEYS[1], ARGV[2], 'PX', math.max(left, tonumber(ARGV[3])))
return {1, token, left, claimant}
