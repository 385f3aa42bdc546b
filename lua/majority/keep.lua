-- Gives a held lock back to an instance that lost it or never had it. A greater token there is no obstacle: only
-- accept.lua orders tokens, and the counter never falls. But giveup.lua sets it to the token plus 1, which ends that token.
-- KEYS[1] lock; KEYS[2] fence counter; KEYS[3] floor of all counters; KEYS[4] the mark of a Break of this lock, or absent
-- ARGV[1] value: owner and token; ARGV[2] TTL in ms; ARGV[3] token; ARGV[4] how far it may be ahead of TIME, in us
-- Returns {1} given; {2} it had it, what is left of the lease raised to the TTL; {0, holder's value} held; {0} not given.
if KEYS[4] and redis.call('GET', KEYS[4]) == 'majority' then return {0} end
local value = read(KEYS[1])
if type(value) == 'table' then return {0} end
if value == ARGV[1] then
  local left = redis.call('PTTL', KEYS[1])
  redis.call('PEXPIRE', KEYS[1], left > tonumber(ARGV[2]) and left or ARGV[2])
  return {2}
end
local counter, floor = tonumber(redis.call('GET', KEYS[2]) or 0), tonumber(redis.call('GET', KEYS[3]) or 0)
if value then return {0, string.sub(value, 1, 256)} end
if not counter or not floor then return {0} end
local t = redis.call('TIME')
local p, now = tonumber(ARGV[3]), t[1] * 1000000 + t[2]
if counter == p + 1 or p > now + tonumber(ARGV[4]) then return {0} end
if counter < p then redis.call('SET', KEYS[2], ARGV[3], counterExpiry(ARGV[1], p, now)) end
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
return {1}
