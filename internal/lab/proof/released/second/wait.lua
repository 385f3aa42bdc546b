-- The place of a waiter; put before the scripts that write one. Q sorted set of the owners that wait, by ticket;
-- W hash of owner to entry: 'call deadline lease fencing:holds verb channel', times in ms. All releases share
-- this format, and drop a waiter whose entry they cannot read.
-- Returns nothing itself. time: the server's, in ms; entry: the text; append: puts owner behind last, the end of Q.
local function time()
  local t = redis.call('TIME')
  return t[1] * 1000 + math.floor(t[2] / 1000)
end
local function entry(n, deadline, rest)
  return n .. ' ' .. string.format('%.0f', deadline) .. ' ' .. rest -- %s would end at a NUL
end
local function append(Q, owner, last, now)
  redis.call('ZADD', Q, math.max((last[2] or 0) + 1, now), owner) -- so that it tells since when
end
-- What most waits in a crowd begin with: the first call of a waiter whose process has others in this queue. Their
-- calls watch the lock and keep the keys alive. It must not be sent twice. It stands before wait.lua.
-- KEYS[2], KEYS[3], ARGV[1], ARGV[2], ARGV[4], ARGV[6] as there; ARGV[7] is given for such a call
-- Returns {3} queued; or, if the queue is empty, goes on with wait.lua.
if ARGV[7] then
  local last = redis.call('ZRANGE', KEYS[2], '-1', '-1', 'WITHSCORES')
  if last[1] then
    local now = time()
    if redis.call('HSET', KEYS[3], ARGV[1], entry(ARGV[2], now + ARGV[4], ARGV[6])) == 1 then
      append(KEYS[2], ARGV[1], last, now)
    end
    return {3}
  end
end
-- Reads the value of a lock; put before all scripts that do. K lock. Data of any size may stand at its key, so
-- only one byte more is read than a lock's value can have. GET tells an empty value from none, and serves
-- users without the right to GETRANGE.
-- Returns nothing itself. read returns the value, false for none, or an error as a table.
local function read(K)
  local value = redis.pcall('GETRANGE', K, '0', '256')
  if value == '' or type(value) ~= 'string' then return redis.pcall('GET', K) end
  return value
end
-- Draws a fencing token; put before acquire.lua and queue.lua. F fence counter. The token is above the counter and
-- no lower than the server's clock in us, so it does not go back when the counter is lost. With expires the counter
-- goes 604800000 ms after the last token; else it stays, because the first release and fencing.Counter count on from it.
-- Returns nothing itself. nextToken returns the token, or nil and an error's text.
local function nextToken(F, expires)
  local n = redis.pcall('INCR', F)
  if type(n) == 'table' then return nil, n.err end
  local t = redis.call('TIME')
  local token = t[1] .. string.format('%06d', t[2])
  if n >= tonumber(token) then token = redis.call('GET', F) end -- a number would lose what is above 2^53
  local set = expires and redis.pcall('SET', F, token, 'PX', '604800000') or redis.pcall('SET', F, token)
  if set.err then return nil, set.err end
  return token
end
-- The queue of waiters, put after token.lua and place.lua. K lock; Q, W as in place.lua; F fence counter; times
-- in ms. A broken counter or full memory must not stop a release, so errors are caught.
-- Returns nothing itself. alive: the call and the rest of a live entry; first: the first live waiter, the dead before
-- it dropped; tell: sends it text unless its channel is mine; hand: gives K to the first live waiter, with a token
-- unless its fencing is 0, and tells it; returns {1, owner, call, token}, or nil (nobody) and perhaps an error.
-- known is a waiter of the caller's own, whose entry need not be read: its call and its rest are given.
local function drop(Q, W, owner)
  redis.pcall('ZREM', Q, owner)
  redis.pcall('HDEL', W, owner)
end
local function alive(W, owner, ticket, now)
  local text = redis.pcall('HGET', W, owner)
  local n, deadline, rest = string.match(type(text) == 'string' and text or '', '^(%d+) (%d+) (.*)$')
  if not n then return nil end
  -- A place is kept for 2 s. If it has longer and was taken in the future, or has over a minute, the clock
  -- has been set back since its last call.
  local left = deadline - now
  return left >= 0 and left <= (tonumber(ticket) > now and 2000 or 60000) and n, rest
end
local function first(Q, W, now)
  while true do
    local head = redis.pcall('ZRANGE', Q, 0, 0, 'WITHSCORES')
    if not head[1] then return nil end
    local n, rest = alive(W, head[1], head[2], now or time())
    if n then return head[1], rest, n end
    redis.call('ZREM', Q, head[1]) -- one that is refused must end this
    redis.pcall('HDEL', W, head[1])
  end
end
local function tell(rest, mine, text)
  local verb, channel = string.match(rest, '^%d+ %d%S* (%u*) (.*)$')
  if channel ~= mine and channel ~= '' then return redis.pcall(verb, channel, text) end
end
local function hand(K, Q, W, F, mine, known, knownCall, knownRest)
  while true do
    local popped = redis.pcall('ZPOPMIN', Q)
    local owner, n, rest = popped[1], knownCall, knownRest
    if not owner then return nil, popped.err end
    if owner ~= known then n, rest = alive(W, owner, popped[2], time()) end
    redis.pcall('HDEL', W, owner)
    if n then
      local lease, fenced = string.match(rest, '^(%d+) (%d)')
      local token = fenced == '0' and '0' or nextToken(F, fenced == '2')
      if token and not redis.pcall('SET', K, owner, 'PX', lease).err then
        if owner ~= known then tell(rest, mine, n .. ' ' .. token .. ' ' .. owner) end
        return {1, owner, tonumber(n), token}
      end
    end
  end
end
-- What a script answers about a lock that is not the owner's; put before those that say so.
-- K lock; value what read has found there, false for nothing. After a failover a connection may still lead to the
-- old primary, which is a replica and knows nothing of the lock: only a server that could write may say that it is
-- lost. So a write is tried that no server carries out, because its TTL in ms is missing.
-- Returns nothing itself. others returns 0 absent, or -1 somebody else's; or raises the server's refusal to write.
local function others(K, value)
  local tried = redis.pcall('PEXPIRE', K, 'x')
  local refused = type(tried) == 'table' and tried.err or ''
  if string.find(refused, 'READONLY', 1, true) or string.find(refused, 'NOREPLICAS', 1, true) then
    redis.call('PEXPIRE', K, 'x') -- which raises it
  end
  return value and -1 or 0
end
-- Takes or keeps the caller's place in the queue; put after queue.lua, before wait.lua and enter.lua. K, Q, W as
-- there; value and left are the holder's, times in ms. ARGV[1] owner value; ARGV[2] its call's number; ARGV[4] ms that
-- the place is kept; ARGV[5] most waiters, 0 any; ARGV[6] the rest of its entry, see place.lua
-- Returns nothing itself. enqueue returns {0, value, left, waiters before it, 1 for any when new} queued;
--         {-1, value, left} the queue is full.
local function full(Q, W, now)
  local over = redis.call('ZCARD', Q) - ARGV[5]
  local all = over >= 0 and redis.call('ZRANGE', Q, 0, -1, 'WITHSCORES') or {}
  for i = 1, #all, 2 do
    if over >= 0 and not alive(W, all[i], all[i + 1], now) then
      drop(Q, W, all[i])
      over = over - 1
    end
  end
  return over >= 0
end
local function enqueue(K, Q, W, value, left, now)
  local owner, name = ARGV[1], string.sub(value, 1, 256)
  if ARGV[5] ~= '0' and not redis.call('ZSCORE', Q, owner) and full(Q, W, now) then
    others(K, value)
    return {-1, name, left}
  end
  local before = redis.call('HSET', W, owner, entry(ARGV[2], now + ARGV[4], ARGV[6])) == 0 and redis.call('ZRANK', Q, owner)
  redis.call('PEXPIRE', W, '5000')
  if not before then -- it is new
    local last = redis.call('ZRANGE', Q, '-1', '-1', 'WITHSCORES')
    append(Q, owner, last, now)
    before = last[1] and 1 or 0
  end
  redis.call('PEXPIRE', Q, '5000')
  return {0, name, left, before}
end
-- One call of a waiter: takes the lock if it is free and nobody is before, or else takes or keeps a place in
-- the queue. KEYS[1] lock; KEYS[2] queue; KEYS[3] waiters; KEYS[4] fence counter
-- ARGV[1] owner value; ARGV[3] TTL in ms; ARGV[6] and the others as in enqueue.lua
-- Returns {1, token} taken; {2, token, PTTL} the owner's already; what enqueue returns; an error.
local K, Q, W, F, owner = KEYS[1], KEYS[2], KEYS[3], KEYS[4], ARGV[1]
local fenced = string.match(ARGV[6], '^%d+ ([12])')
local value = read(K)
if type(value) == 'table' then return value end
if not value and (first(Q, W) or owner) ~= owner then
  local handed, err = hand(K, Q, W, F)
  if err then return {err = err} end
  value = handed and handed[2]
end
if value == owner then
  drop(Q, W, owner)
  others(K, value)
  return {2, fenced and read(F) or '0', redis.call('PTTL', K)}
end
if not value then
  local token, err = '0'
  if fenced then token, err = nextToken(F, fenced == '2') end
  if not token then return {err = err} end
  redis.call('SET', K, owner, 'PX', ARGV[3])
  drop(Q, W, owner)
  return {1, token}
end
return enqueue(K, Q, W, value, redis.call('PTTL', K), time())
