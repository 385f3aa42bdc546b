-- Reads the value of a lock; put before all scripts that do. K lock. Data of any size may stand at its key, so
-- only one byte more is read than a lock's value can have. GET tells an empty value from none, and serves
-- users without the right to GETRANGE.
-- Returns nothing itself. read returns the value, false for none, or an error as a table.
local function read(K)
  local value = redis.pcall('GETRANGE', K, '0', '256')
  if value == '' or type(value) ~= 'string' then return redis.pcall('GET', K) end
  return value
end
-- What most releases are: the lock is the owner's and nobody waits. It needs two keys, and stands before all
-- else that release.lua needs, because to define that takes longer than to run this.
-- KEYS[1] lock; KEYS[2] queue
-- ARGV[1] owner value
-- Returns 1 deleted; 2 nothing was done, because somebody waits: call again with all keys; or goes on with release.lua.
if #KEYS == 2 and read(KEYS[1]) == ARGV[1] then
  if redis.pcall('EXISTS', KEYS[2]) ~= 0 then return 2 end
  return redis.call('DEL', KEYS[1])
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
-- Gives the lock up if it is the owner's, and the owner's place in the queue if it is not.
-- KEYS[1] lock; then, unless the lock has no queue: KEYS[2] queue, KEYS[3] waiters, KEYS[4] fence counter
-- ARGV[1] owner value; ARGV[2] the caller's channel, on which it need not be told; ARGV[3], unless '': the lock stays
--         for so many ms, under a value that is no owner's; ARGV[4], ARGV[5], ARGV[6]: see hand in queue.lua
-- Returns 1 deleted, or left for that time; {1, next owner, its call, token} handed over, or left and
--         told with call 0; 0 absent; -1 somebody else's (or no lock at all).
local value = read(KEYS[1])
if type(value) == 'table' and not string.find(value.err, 'WRONGTYPE', 1, true) then return value end
local kept = ARGV[3] and ARGV[3] ~= '' and ARGV[1] .. '.kept'
if kept and value == kept then return 1 end
if value ~= ARGV[1] then
  if KEYS[3] then drop(KEYS[2], KEYS[3], ARGV[1]) end
  if KEYS[3] and type(value) == 'string' and string.sub(value, -6) == '.group' then -- readers may have waited for it alone
    local head, rest = first(KEYS[2], KEYS[3])
    if head then tell(rest, nil, '0 0 ' .. head) end
  end
  return others(KEYS[1], value)
end
if kept then
  redis.call('SET', KEYS[1], kept, 'PX', ARGV[3])
  if not KEYS[3] then return 1 end
  local head, rest = first(KEYS[2], KEYS[3]) -- it asks, and then knows when to ask again
  if not head then return 1 end
  tell(rest, ARGV[2], '0 0 ' .. head)
  return {1, head, 0, '0'}
end
local handed = KEYS[3] and hand(KEYS[1], KEYS[2], KEYS[3], KEYS[4], ARGV[2], ARGV[4], ARGV[5], ARGV[6])
if handed then return handed end
redis.call('DEL', KEYS[1])
return 1
