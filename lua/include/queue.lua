-- The queue of waiters, put after token.lua, place.lua, presence.lua and rush.lua. K lock; Q, W as in place.lua; F fence
-- counter; mine the caller's channel, which only a release gives; times in ms. A broken counter or full memory must not stop
-- a release, so errors are caught.
-- Returns nothing itself.

local function drop(Q, W, owner)
  redis.pcall('ZREM', Q, owner)
  redis.pcall('HDEL', W, owner)
end

-- rejoining reports whether a ticket is that of a waiter that has just rejoined, see enqueue.lua. The mark is
-- a fraction in the ticket, where a late heartbeat cannot overwrite it.
local function rejoining(ticket)
  return ticket % 1 ~= 0
end

-- alive returns the call of a live waiter, the rest of its entry, and for how long its place is still kept.
local function alive(W, owner, ticket, now)
  local text = redis.pcall('HGET', W, owner)
  local n, deadline, rest = string.match(type(text) == 'string' and text or '', '^(%d+) (%d+) (.*)$')
  if not n then return nil end
  local left = deadline - now
  if left < 0 and not delayed(deadline, rest, now - idle(W)) then return nil end
  -- A place is kept for 2 s. If it has longer and was taken in the future, or has over a minute, the clock
  -- has been set back since its last call.
  if left > (tonumber(ticket) > now and 2000 or 60000) then return nil end
  return n, rest, left
end

-- first returns the first live waiter, the rest of its entry, its call, what alive says is left, and its
-- ticket. It drops the dead before it, and returns nil if that leaves the script unfinished. For a release in a rush,
-- the overtaker counts as the first.
local function first(Q, W, now, mine)
  while true do
    local head = redis.pcall('ZRANGE', Q, 0, 0, 'WITHSCORES')
    if not head[1] then return nil end
    head = mine and overtaker(Q, W, head) or head
    local n, rest, left = alive(W, head[1], head[2], now or time())
    if n then return head[1], rest, n, left, head[2] end
    if not mayDrop() then return nil end
    redis.call('ZREM', Q, head[1]) -- one that is refused must end this
    redis.pcall('HDEL', W, head[1])
  end
end

-- tell publishes text to a waiter, unless its channel is mine.
local function tell(rest, mine, text)
  local verb, channel = string.match(rest, '^%d+ %d%S* (%u*) (.*)$')
  if channel ~= mine and channel ~= '' then return redis.pcall(verb, channel, text) end
end

-- responsive reports whether a waiter may be given its full lease: it is in the caller's process, or it has missed
-- no heartbeat and listens. Any other may be dead, and must confirm the short one.
local function responsive(rest, left, mine)
  local lease, channel = string.match(rest, '^(%d+) %d%S* %u* (.*)$')
  return (channel == mine and mine ~= '') or (left > lease / 2 and listens(rest))
end

-- message returns the text that notifies a waiter of its grant. ttl is given if it has the full lease.
local function message(n, ttl, token, owner)
  return n .. (ttl and '=' .. ttl or '') .. ' ' .. token .. ' ' .. owner
end

-- pop removes the first waiter from Q, or for a release in a rush its overtaker, and returns {owner, ticket}.
local function pop(Q, W, mine)
  local head = redis.pcall('ZPOPMIN', Q)
  local chosen = mine and head[1] and overtaker(Q, W, head)
  if not chosen then return head end
  -- Popping first has spared an empty queue the search for a rush. A waiter that cannot be put back is served.
  local putBack = redis.pcall('ZADD', Q, head[2], head[1]) == 1
  if not putBack then return head end
  redis.pcall('ZREM', Q, chosen[1])
  return chosen
end

-- hand gives K to the next live waiter, with a token unless its fencing is 0, and tells it. known is a waiter of
-- the caller's own, whose entry need not be read: its call and its rest are given. hand returns
-- {1, owner, call, token, and the ttl if that is the lease}, or nil (nobody, or unfinished) and perhaps an error.
local function hand(K, Q, W, F, mine, known, knownCall, knownRest)
  repeat
    local popped = pop(Q, W, mine)
    local owner, n, rest, left = popped[1], knownCall, knownRest
    if not owner then return nil, popped.err end
    if owner ~= known then n, rest, left = alive(W, owner, popped[2], time()) end
    if n and mine and rejoining(popped[2]) then -- mine is given by a release
      redis.pcall('ZADD', Q, popped[2], owner)
      local ms = redis.call('PTTL', W) -- popping the only waiter has deleted Q, and with it its expiry
      redis.pcall('PEXPIRE', Q, ms > 0 and ms or '5000')
      return nil
    end
    redis.pcall('HDEL', W, owner)
    if n then
      local lease, fenced, ttl = string.match(rest, '^(%d+) (%d)=?(%d*)') -- no ttl for one that must convert the lock
      if ttl == '' or (owner ~= known and not responsive(rest, left, mine)) then ttl = nil end
      local token = fenced == '0' and '0' or nextToken(F, fenced == '2')
      if token and not redis.pcall('SET', K, owner, 'PX', ttl or lease).err then
        if owner ~= known then tell(rest, mine, message(n, ttl, token, owner)) end
        return {1, owner, tonumber(n), token, ttl}
      end
    end
  until not mayDrop()
end
