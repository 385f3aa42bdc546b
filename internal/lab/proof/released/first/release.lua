-- What most releases are: the lock is the owner's and nobody waits. It stands before all else that
-- release.lua needs, because that takes longer than this.
-- KEYS[1] lock; KEYS[2], if given: queue
-- ARGV[1] owner value; ARGV[3], if given: the lock is to stay for a while
-- Returns 1 deleted; else it goes on with release.lua.
if not ARGV[3] and redis.pcall('GET', KEYS[1]) == ARGV[1] and not (KEYS[2] and redis.pcall('EXISTS', KEYS[2]) ~= 0) then
  return redis.call('DEL', KEYS[1])
end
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
-- Gives the lock up if it is the owner's, and the owner's place in the queue if it is not.
-- KEYS[1] lock; then, unless the lock has no queue: KEYS[2] queue, KEYS[3] waiters, KEYS[4] fence counter
-- ARGV[1] owner value; ARGV[2] the caller's channel, on which it need not be told; ARGV[3], if given:
--         the lock stays for so many ms, under a value that is no owner's, so nothing renews or ends it
-- Returns 1 deleted, or left for that time; {1, next owner, its call, token} handed over, or left and
--         told with call 0; 0 absent; -1 somebody else's (or no lock at all).
local value = redis.pcall('GET', KEYS[1])
if type(value) == 'table' and not string.find(value.err, 'WRONGTYPE', 1, true) then return value end
local kept = ARGV[1] .. '.kept'
if ARGV[3] and value == kept then return 1 end
if value ~= ARGV[1] then
  if KEYS[2] then drop(KEYS[2], KEYS[3], ARGV[1]) end
  return value and -1 or 0
end
if ARGV[3] then
  redis.call('SET', KEYS[1], kept, 'PX', ARGV[3])
  local head = KEYS[2] and first(KEYS[2], KEYS[3])
  if not head then return 1 end
  local _, rest = alive(KEYS[3], head) -- it asks, and then knows when to ask again
  tell(rest, ARGV[2], '0 0 ' .. head)
  return {1, head, 0, '0'}
end
local handed = KEYS[2] and hand(KEYS[1], KEYS[2], KEYS[3], KEYS[4], ARGV[2])
if handed then return handed end
redis.call('DEL', KEYS[1])
return 1
