-- Takes the lock if it is free, or tells who holds it.
-- KEYS[1] lock; KEYS[2] fence counter, given only for a fenced lock; KEYS[#KEYS] description, with ARGV[4]
-- ARGV[1] owner value; ARGV[2] TTL in ms; ARGV[3], if given: 1 the counter expires, see token.lua, 0 no token;
--         ARGV[4], if given: what is told of the lock; ARGV[5] since when it is held, in ms of Unix time
-- Returns {1, token} taken; {2, token, PTTL} the owner's already (token '0': no counter); {0, holder's value,
--         PTTL in ms} held; an error. The token is drawn before SET: when that fails nothing has been taken.
local fence, value = ARGV[3] ~= '0' and KEYS[2], read(KEYS[1])
if type(value) == 'table' then return value end
if value == ARGV[1] then
  others(KEYS[1], value)
  return {2, fence and read(KEYS[2]) or '0', redis.call('PTTL', KEYS[1])}
end
if value then
  others(KEYS[1], value)
  return {0, string.sub(value, 1, 256), redis.call('PTTL', KEYS[1])}
end
local token, err = '0'
if fence then token, err = nextToken(KEYS[2], ARGV[3] == '1') end
if not token then return {err = err} end
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
if ARGV[4] then
  redis.pcall('HSET', KEYS[#KEYS], 'owner', ARGV[1], 'about', ARGV[4], 'since', ARGV[5])
  redis.pcall('PEXPIRE', KEYS[#KEYS], ARGV[2])
end
return {1, token}
