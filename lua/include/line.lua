-- The queue of a lock on one instance of a majority; put before stand.lua and pass.lua.
-- KEYS[1] lock; KEYS[2] sorted set of the owners that wait, by ticket; KEYS[3] hash; KEYS[4] fence counter
-- The hash has, with times in ms:
--   for an owner, its entry: 'round ticket since vetted token instance ttl channel limit holds value'. That is a request for
--     the lock, which runs when it is the owner's turn. Its token is 0 for none, and -1 if this instance has refused it. With
--     a ttl of 0 the waiter is only notified, and asks for itself.
--   for the channel of a process: 'deadline entries'. After the deadline its waiters count as dead.
--   for '': since when the lock has been handed over without a pause. During a pause that is in the future.
-- VETTED is the uptime that a client has checked before it loaded this script, or -1.
-- Returns nothing itself. advance serves the first waiter, and returns its entry and what it has got, or nothing.
local K, Q, W, F = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local WINDOW, MAX_DROPS, SHORT_RUN, LONG_RUN = 2000, 200, 100, 3000
local VOTE, NO_VOTE = 1, -1
local clock = redis.call('TIME')
local micros = clock[1] * 1000000 + clock[2]
local now = math.floor(micros / 1000)
local waiters, runStart = redis.pcall('ZCARD', Q), redis.pcall('HGET', W, '')
local refused = type(waiters) == 'table' or type(runStart) == 'table'
runStart = not refused and tonumber(runStart or '')

local function digits(n) return string.format('%.0f', n) end
local function roundOf(value) -- the owner and the round in the value of a waiter
  local owner, round = string.match(type(value) == 'string' and value or '', '^([^/]*/[^:]*)%.00(%d+)')
  return owner, tonumber(round)
end
local function entryOf(owner)
  local round, vetted, token, instance, ttl, channel, limit, value =
    string.match(redis.call('HGET', W, owner) or '', '^(%d+) %d+ %S+ (%d+) (%S+) (%d+) (%d+) (%S+) (%d+) %S* (.*)$')
  return round and {
    owner = owner, round = tonumber(round), vetted = tonumber(vetted), token = tonumber(token), instance = instance,
    ttl = tonumber(ttl), channel = channel, limit = tonumber(limit), value = value,
  }
end
local function processOf(channel)
  local deadline, entries = string.match(redis.call('HGET', W, channel) or '0 0', '^(%d+) (%d+)$')
  return tonumber(deadline), tonumber(entries)
end
local function remove(owner, entry)
  redis.call('ZREM', Q, owner)
  if not entry then return redis.call('HDEL', W, owner) end
  local deadline, entries = entry.deadline, entry.entries
  if not deadline then deadline, entries = processOf(entry.channel) end
  if entries <= 1 then return redis.call('HDEL', W, owner, entry.channel) end
  redis.call('HDEL', W, owner)
  redis.call('HSET', W, entry.channel, digits(deadline) .. ' ' .. (entries - 1))
end
local function purge(from, to) -- drops the dead waiters between two ranks
  for _, owner in ipairs(redis.call('ZRANGE', Q, from, to)) do
    local entry = entryOf(owner)
    if not entry or processOf(entry.channel) < now then remove(owner, entry) end
  end
end
local function first() -- the entry of the first live waiter; dead ones before it are dropped
  for _ = 1, MAX_DROPS do
    local owner = redis.call('ZRANGE', Q, '0', '0')[1]
    if not owner then return nil end
    local entry = entryOf(owner)
    if entry then entry.deadline, entry.entries = processOf(entry.channel) end
    if entry and entry.deadline >= now then return entry end
    remove(owner, entry)
  end
end
local function listeners(channel) return redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0 end

-- pauseAfter tells the next holder which pause its release owes to those outside the queue: 2 a long one, for any that
-- poll; 1 a short one, for some that listen for releases; 0 none.
local function pauseAfter(run)
  if run < SHORT_RUN then return 0 end
  local counts = redis.pcall('PUBSUB', 'NUMSUB', 'holdfast:free:' .. K, 'holdfast:queued:' .. K)
  if (counts[2] or 0) > (counts[4] or 0) then return 1 end
  return run >= LONG_RUN and 2 or 0
end

-- give sets the free lock to the value of an entry. That is a vote only with the full lease, and a token that is new here.
-- Otherwise it just keeps the lock for the waiter's next round.
local function give(entry, alive)
  local counter = entry.token ~= 0 and tonumber(redis.call('GET', F) or 0) or 0
  remove(entry.owner, entry)
  redis.call('SET', K, entry.value, 'PX', digits(alive and entry.ttl or math.min(entry.ttl, entry.deadline - now + 1)))
  if not alive then return NO_VOTE, 0 end
  if entry.token == 0 then return VOTE, 0 end
  if entry.token <= counter then return NO_VOTE, counter end
  redis.call('SET', F, digits(entry.token))
  return VOTE, 0
end

local function notify(entry, got, counter, pause)
  redis.pcall('PUBLISH', entry.channel, table.concat({entry.instance, got, digits(counter), pause, entry.value}, ' ') .. '\n' .. K)
end

local function advance(free, caller)
  local entry = first()
  if not entry then return nil end
  local got, counter, pause = VOTE, 0, 0
  if entry.ttl > 0 then
    if not free or (runStart and runStart > now) or VETTED < entry.vetted then return entry end
    if not runStart and entry.owner ~= caller then redis.call('HSET', W, '', digits(now)) end
    got, counter = give(entry, entry.owner == caller or (entry.deadline - now >= WINDOW / 2 and listeners(entry.channel) > 0))
    pause = pauseAfter(now - (runStart or now))
  end
  if entry.owner ~= caller and (entry.ttl > 0 or not caller) then notify(entry, got, counter, pause) end
  return entry, got, counter, pause
end
