-- Tells whether a waiter is still there; put after place.lua. Q, W and the rest of an entry as there; times in ms.
-- Returns nothing itself.

-- listens reports whether the waiter's process receives what is published on its channel. It counts the
-- receivers of an empty message, which needs no further permission. An unused channel counts those of patterns.
local function listens(rest)
  local verb, channel = string.match(rest, '^%d+ %d%S* (%u+) (.+)$')
  local receivers = verb and redis.pcall(verb, channel, '')
  if type(receivers) ~= 'number' or receivers == 0 then return false end
  return verb ~= 'PUBLISH' or receivers ~= redis.pcall(verb, channel .. ':unused', '')
end

-- idle returns for how long no waiter has called.
local function idle(W)
  return 5000 - redis.call('PTTL', W)
end

-- delayed reports whether a missed deadline may be the server's fault: the waiter listens, and no other
-- waiter has got through since the deadline either.
local function delayed(deadline, rest, lastCall)
  return tonumber(deadline) >= lastCall and listens(rest)
end

-- forgiveStall precedes a call that keeps places for window ms. If it is the first after a stall, it gives
-- the delayed waiters at the head of the queue the time for their own calls. Those behind have that time anyway.
local function forgiveStall(Q, W, window, now)
  local lastCall, soon = now - idle(W), now + math.floor(window / 2)
  if now - lastCall <= window / 2 then return end
  for _, owner in ipairs(redis.call('ZRANGE', Q, '0', '49')) do
    local n, deadline, rest = string.match(redis.call('HGET', W, owner) or '', '^(%d+) (%d+) (.*)$')
    if n and tonumber(deadline) < soon and delayed(deadline, rest, lastCall) then
      redis.call('HSET', W, owner, entry(n, soon, rest))
    end
  end
end
