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
-- The queue of waiters, put after mint.lua and before release.lua and wait.lua. K lock; Q sorted set of the owners that
-- wait, by ticket; W hash of owner to 'call deadline lease fencing:holds verb channel', times in ms; F fence
-- counter. A broken counter or full memory must not stop a release, so errors are caught.
-- Returns nothing itself. first: the first live waiter, the dead before it dropped; tell: sends it text
-- unless its channel is mine; hand: gives K to the first live waiter that can be given it, with a token
-- if its fencing is 1, or 2 for a floor, and tells it; returns {1, owner, call, token}, or nil (nobody) and perhaps an error.
local function time()
  local t = redis.call('TIME')
  return t[1] * 1000 + math.floor(t[2] / 1000)
end
local function drop(Q, W, owner)
  redis.pcall('ZREM', Q, owner)
  redis.pcall('HDEL', W, owner)
end
local function alive(W, owner, now)
  local text = redis.pcall('HGET', W, owner)
  local n, deadline, rest = string.match(type(text) == 'string' and text or '', '^(%d+) (%d+) (.*)$')
  return n and tonumber(deadline) >= (now or time()) and n, rest
end
local function first(Q, W)
  while true do
    local owner = redis.pcall('ZRANGE', Q, 0, 0)[1]
    if not owner or alive(W, owner) then return owner end
    redis.call('ZREM', Q, owner) -- one that is refused must end this
    redis.pcall('HDEL', W, owner)
  end
end
local function tell(rest, mine, text)
  local verb, channel = string.match(rest, '^%d+ %d%S* (%u*) (.*)$')
  if channel ~= mine and channel ~= '' then redis.pcall(verb, channel, text) end
end
local function hand(K, Q, W, F, mine)
  while true do
    local popped = redis.pcall('ZPOPMIN', Q)
    local owner = popped[1]
    if not owner then return nil, popped.err end
    local n, rest = alive(W, owner)
    redis.pcall('HDEL', W, owner)
    if n then
      local lease, fenced = string.match(rest, '^(%d+) (%d)')
      local token = fenced == '0' and '0' or mint(F, fenced == '2')
      if token and not redis.pcall('SET', K, owner, 'PX', lease).err then
        tell(rest, mine, n .. ' ' .. token .. ' ' .. owner)
        return {1, owner, tonumber(n), token}
      end
    end
  end
end
-- One call of each of several waiters: takes the lock if it is free and nobody is before, or else
-- takes or keeps a place in the queue. KEYS[4i-3] lock, KEYS[4i-2] queue, KEYS[4i-1] waiters, KEYS[4i] fence counter;
-- ARGV[6i-5] owner value; ARGV[6i-4] its call's number; ARGV[6i-3] TTL in ms; ARGV[6i-2] ms that the place
-- is kept; ARGV[6i-1] most waiters, 0 any; ARGV[6i] 'lease fencing:holds verb channel' for a hand-over, lease in ms
-- Returns for each: {1, token} taken; {2, token, PTTL} the owner's already; {0, holder's value, PTTL,
--         waiters before it, 1 for any when new} queued; {-1, holder's value, PTTL} the queue is full; {-2, text} error.
local function full(Q, W, most)
  local over = redis.call('ZCARD', Q) - most
  if over < 0 then return false end
  local now = time()
  for _, owner in ipairs(redis.call('ZRANGE', Q, 0, -1)) do
    if not alive(W, owner, now) then
      drop(Q, W, owner)
      over = over - 1
      if over < 0 then return false end
    end
  end
  return true
end
local function call(K, Q, W, F, owner, n, ttl, window, most, data)
  local fenced = string.match(data, '^%d+ ([12])')
  local value = redis.pcall('GET', K)
  if type(value) == 'table' then return {-2, value.err} end
  if value == owner then
    drop(Q, W, owner)
    return {2, fenced and redis.call('GET', F) or '0', redis.call('PTTL', K)}
  end
  if not value then
    local head = first(Q, W)
    if head and head ~= owner then
      local _, err = hand(K, Q, W, F)
      if err then return {-2, err} end
      return call(K, Q, W, F, owner, n, ttl, window, most, data)
    end
    local token, err = '0'
    if fenced then token, err = mint(F, fenced == '2') end
    if not token then return {-2, err} end
    local set = redis.pcall('SET', K, owner, 'PX', ttl)
    if set.err then return {-2, set.err} end
    drop(Q, W, owner)
    return {1, token}
  end
  if most > 0 and not redis.call('ZSCORE', Q, owner) and full(Q, W, most) then
    return {-1, string.sub(value, 1, 256), redis.call('PTTL', K)}
  end
  local now = time()
  local text = n .. ' ' .. string.format('%.0f', now + window) .. ' ' .. data -- %s would end at a NUL
  local before = redis.call('HSET', W, owner, text) == 0 and redis.call('ZRANK', Q, owner)
  redis.call('PEXPIRE', W, 5000)
  if not before then -- it is new
    local last = redis.call('ZRANGE', Q, -1, -1, 'WITHSCORES')
    redis.call('ZADD', Q, math.max((last[2] or 0) + 1, now), owner) -- so that it tells since when
    before = last[1] and 1 or 0
  end
  redis.call('PEXPIRE', Q, 5000)
  return {0, string.sub(value, 1, 256), redis.call('PTTL', K), before}
end
local out = {}
for i = 1, #KEYS / 4 do
  out[i] = call(KEYS[4 * i - 3], KEYS[4 * i - 2], KEYS[4 * i - 1], KEYS[4 * i], ARGV[6 * i - 5], ARGV[6 * i - 4],
    ARGV[6 * i - 3], ARGV[6 * i - 2], tonumber(ARGV[6 * i - 1]), ARGV[6 * i])
end
return out
