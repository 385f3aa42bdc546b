-- Draws a fencing token; put before acquire.lua and queue.lua. F fence counter; floored: the token is no
-- lower than the server's clock in us, and the counter goes by itself 604800000 ms after the last one.
-- Returns nothing itself. mint returns the token, or nil and an error's text.
local function mint(F, floored)
  local n = redis.pcall('INCR', F)
  if type(n) == 'table' then return nil, n.err end
  local token = redis.call('GET', F) -- a number would lose what is above 2^53
  if not floored then
    redis.pcall('PERSIST', F) -- it may have been drawn from with a floor before
    return token
  end
  local t = redis.call('TIME')
  local clock = t[1] .. string.format('%06d', t[2])
  if tonumber(clock) > tonumber(token) then token = clock end
  local set = redis.pcall('SET', F, token, 'PX', 604800000)
  if set.err then return nil, set.err end
  return token
end
-- Takes the lock if it is free, or tells who holds it.
-- KEYS[1] lock; KEYS[2] fence counter, given only for a fenced lock; KEYS[#KEYS] description, with ARGV[4]
-- ARGV[1] owner value; ARGV[2] TTL in ms; ARGV[3], if given: 1 the token has a floor, see mint.lua, 0 no token;
--         ARGV[4], if given: what is told of the lock; ARGV[5] since when it is held, in ms of Unix time
-- Returns {1, token} taken; {2, token, PTTL} the owner's already (token '0': no counter); {0, holder's value,
--         PTTL in ms} held; an error. The token is drawn before SET: when that fails nothing has been taken.
local fence, value = ARGV[3] ~= '0' and KEYS[2], redis.pcall('GET', KEYS[1])
if type(value) == 'table' then return value end
if value == ARGV[1] then
  return {2, fence and redis.call('GET', KEYS[2]) or '0', redis.call('PTTL', KEYS[1])}
end
if value then return {0, string.sub(value, 1, 256), redis.call('PTTL', KEYS[1])} end
local token, err = '0'
if fence then token, err = mint(KEYS[2], ARGV[3] == '1') end
if not token then return {err = err} end
redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2])
if ARGV[4] then
  redis.pcall('HSET', KEYS[#KEYS], 'owner', ARGV[1], 'about', ARGV[4], 'since', ARGV[5])
  redis.pcall('PEXPIRE', KEYS[#KEYS], ARGV[2])
end
return {1, token}
