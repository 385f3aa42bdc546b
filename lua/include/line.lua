-- The queue of a lock on one instance of a majority; put before stand.lua and pass.lua.
-- KEYS[1] lock; KEYS[2] sorted set of the owners that wait, by ticket; KEYS[3] hash; KEYS[4] fence counter
-- The hash has, with times in ms:
--   for an owner, its entry: 'round ticket since vetted token instance ttl channel limit holds value'. That is a request for
--     the lock, which runs when it is the owner's turn. Its token is 0 for none, and -1 if this instance has refused it. With
--     a ttl of 0 the waiter is only notified, and asks for itself; then a token of -1 says that it has been called.
--   for the channel of a process: 'deadline entries'. After the deadline its waiters count as dead.
--   for '': since when the lock has been handed over without a pause. During a pause that is in the future.
--   for 'pauses': until when a caller outside the queue wants such pauses.
-- VETTED is the uptime that a client has checked before it loaded this script, or -1.
-- Returns nothing itself.
local lockKey, queueKey, entriesKey, fenceKey = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
local RUN_START, PAUSES_UNTIL = '', 'pauses'

-- A process counts as alive for WINDOW ms after its latest round. A search for the first live waiter drops at most
-- MAX_DROPS dead ones.
local WINDOW, MAX_DROPS = 2000, 200

-- A waiter whose turn it is gets one of these; see quorum.Notice.
local VOTE, NO_VOTE = 1, -1

-- These stand in an entry in place of a token. A waiter that asks for itself has none, so the two cannot be confused.
local REFUSED_TOKEN, CALLED = -1, -1

-- After a run of hand-overs of so many ms, a release may owe a pause to those outside the queue; see quorum.Pause.
local SHORT_RUN, LONG_RUN = 100, 3000
local NO_PAUSE, SHORT_PAUSE, LONG_PAUSE = 0, 1, 2

local clock = redis.call('TIME')
local micros = clock[1] * 1000000 + clock[2]
local now = math.floor(micros / 1000)

local function digits(n) return string.format('%.0f', n) end
local function isError(reply) return type(reply) == 'table' and reply.err ~= nil end

-- roundOf returns the owner and the round in the value of a waiter, or nil for any other value.
local function roundOf(value)
  local owner, round = string.match(type(value) == 'string' and value or '', '^([^/]*/[^:]*)%.00(%d+)')
  return owner, tonumber(round)
end

local function parseEntry(owner, text)
  local round, ticket, vetted, token, instance, ttl, channel, limit, value =
    string.match(text or '', '^(%d+) (%d+) %S+ (%d+) (%S+) (%d+) (%d+) (%S+) (%d+) %S* (.*)$')
  return round and {
    owner = owner, round = tonumber(round), ticket = ticket, vetted = tonumber(vetted), token = tonumber(token),
    instance = instance, ttl = tonumber(ttl), channel = channel, limit = tonumber(limit), value = value, text = text,
  }
end

local function entryOf(owner) return parseEntry(owner, redis.call('HGET', entriesKey, owner)) end

local function processOf(channel)
  local deadline, entries = string.match(redis.call('HGET', entriesKey, channel) or '0 0', '^(%d+) (%d+)$')
  return {deadline = tonumber(deadline), entries = tonumber(entries)}
end

local function remove(owner, entry)
  redis.call('ZREM', queueKey, owner)
  if not entry then return redis.call('HDEL', entriesKey, owner) end
  local process = entry.process or processOf(entry.channel)
  if process.entries <= 1 then return redis.call('HDEL', entriesKey, owner, entry.channel) end
  redis.call('HDEL', entriesKey, owner)
  redis.call('HSET', entriesKey, entry.channel, digits(process.deadline) .. ' ' .. (process.entries - 1))
end

-- dropIfDead removes a dead waiter. It returns the entry of a live one, with its process.
local function dropIfDead(owner)
  local entry = entryOf(owner)
  if entry then entry.process = processOf(entry.channel) end
  if entry and entry.process.deadline >= now then return entry end
  remove(owner, entry)
end

-- firstAlive drops the dead waiters at the front, and returns the entry of the first live one. Otherwise it returns nil, and
-- whether the queue is empty. front, unless nil, is a list with the first owner that the caller has read already.
local function firstAlive(front)
  for _ = 1, MAX_DROPS do
    local owner = (front or redis.call('ZRANGE', queueKey, '0', '0'))[1]
    if not owner then return nil, true end
    local entry = dropIfDead(owner)
    if entry then return entry end
    front = nil
  end
  return nil, false
end

-- listeners reports whether a process listens on its channel, and whether anybody outside the queue listens for releases.
local function listeners(channel)
  local counts = redis.pcall('PUBSUB', 'NUMSUB', channel, 'holdfast:free:' .. lockKey, 'holdfast:queued:' .. lockKey)
  return (counts[2] or 0) > 0, (counts[4] or 0) > (counts[6] or 0)
end

local function pauseAfter(run, outsidersListen)
  if outsidersListen and run >= SHORT_RUN then return SHORT_PAUSE end
  return run >= LONG_RUN and LONG_PAUSE or NO_PAUSE
end

local function notify(entry, got, counter, pause)
  local notice = table.concat({entry.instance, got, digits(counter), pause, entry.value}, ' ')
  redis.pcall('PUBLISH', entry.channel, notice .. '\n' .. lockKey)
end

-- markCalled records that a waiter which asks for itself knows of its turn. It reports whether that is new in this round.
local function markCalled(entry)
  if entry.token == CALLED then return false end
  local marked = string.gsub(entry.text, '^(%S+ %S+ %S+ %S+) 0 ', '%1 ' .. CALLED .. ' ')
  redis.call('HSET', entriesKey, entry.owner, marked)
  return true
end

local function callOnce(entry)
  local isNew = markCalled(entry)
  if isNew then notify(entry, VOTE, 0, NO_PAUSE) end
end

-- give sets the free lock to the value of an entry. That is a vote only with the full lease, and a token that is new here.
-- Otherwise it just keeps the lock for the waiter's next round. It also returns the counter that the token did not exceed, or 0.
local function give(entry, alive)
  local counter = entry.token ~= 0 and tonumber(redis.call('GET', fenceKey) or 0) or 0
  local lease = alive and entry.ttl or math.min(entry.ttl, entry.process.deadline - now + 1)
  remove(entry.owner, entry)
  redis.call('SET', lockKey, entry.value, 'PX', digits(lease))
  if not alive then return NO_VOTE, 0 end
  if entry.token == 0 then return VOTE, 0 end
  if entry.token ~= REFUSED_TOKEN then counter = counterFor(entry.value, entry.token, counter, micros) end
  if entry.token <= counter then return NO_VOTE, counter end
  redis.call('SET', fenceKey, digits(entry.token), counterExpiry(entry.value, entry.token, micros))
  return VOTE, 0
end

-- serve gives the free lock to the entry that firstAlive has returned, and notifies its waiter unless that is the caller.
-- It returns what give does, and the pause; or nothing if the lock must stay free.
local function serve(entry, isCaller, runStart)
  local paused = runStart and runStart > now
  if paused or VETTED < entry.vetted then return end
  if not runStart and not isCaller then redis.call('HSET', entriesKey, RUN_START, digits(now)) end
  local listens, outsidersListen = listeners(entry.channel)
  local calledLately = entry.process.deadline - now >= WINDOW / 2
  local got, counter = give(entry, isCaller or (calledLately and listens))
  local pause = pauseAfter(now - (runStart or now), outsidersListen)
  if not isCaller then notify(entry, got, counter, pause) end
  return got, counter, pause
end
