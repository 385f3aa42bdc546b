-- Runs step, which is giveup.lua, and then serves the queue. For a waiter it also removes the entry, and gives back what
-- earlier rounds have got, but never what a later one has. It has the keys of line.lua.
-- ARGV[1] value; ARGV[2] channel of those who listen for releases, or '' if the value never was a lock;
-- ARGV[3], ARGV[4] and ARGV[5] as in giveup.lua
-- ARGV[6] ms for which the lock stays free for those outside the queue, or '0', or absent
-- ARGV[7] '1' leaves the lock free for a holder that will restore it here
-- ARGV[8] '1' makes the pause only if somebody has requested pauses; ARGV[9] '1' requests them
-- Returns what step does, but AWAITED in place of RELEASED if somebody waits.
local ownValue, channel, keepFor, raiseTo, maxLead = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
local pauseFor, leavesFree = tonumber(ARGV[6] or 0), ARGV[7] == '1'
local pausesOnRequest, requestsPauses = ARGV[8] == '1', ARGV[9] == '1'
local RELEASED, AWAITED = 1, 2

-- A request for pauses lasts for so many ms.
local REQUEST_LASTS = 10000

local front, runStart = redis.pcall('ZRANGE', queueKey, '0', '0'), redis.pcall('HGET', entriesKey, RUN_START)
if isError(front) or isError(runStart) then return step(stepKeys, ARGV) end
runStart = tonumber(runStart or '')

-- leaveQueue removes the caller's entry. It reports whether it has also deleted value, as the vote for an earlier round,
-- and whether the entry ends without having been called.
local function leaveQueue(value)
  local owner, round = roundOf(ownValue)
  if not owner then return false, false end
  local own, holder, heldRound = entryOf(owner), roundOf(value)
  local neverCalled = false
  if own and own.round <= round then
    neverCalled = own.ttl > 0 or own.token ~= CALLED
    remove(owner, own)
    front = nil
  end
  if holder ~= owner or heldRound >= round then return false, neverCalled end
  redis.call('DEL', lockKey)
  return true, neverCalled
end

local function owesPause()
  if pauseFor == 0 then return false end
  return not pausesOnRequest or tonumber(redis.call('HGET', entriesKey, PAUSES_UNTIL) or 0) > now
end

local function beginPause()
  runStart = now + pauseFor
  redis.call('HSET', entriesKey, RUN_START, digits(runStart))
end

local function publishRelease()
  local subscribers = redis.pcall('PUBSUB', 'NUMSUB', channel)[2] or 0
  if subscribers > 0 then redis.pcall('PUBLISH', channel, channel) end
end

-- Without a channel step publishes nothing: the lock may be handed over instead.
local reply = step(stepKeys, {ownValue, keepFor == '0' and '' or channel, keepFor, raiseTo, maxLead})
if isError(reply) then return reply end
local released = reply == RELEASED
local deleted = released and keepFor == '0'
local value = not deleted and read(lockKey)
local gaveVoteBack, neverCalled = leaveQueue(value)
if gaveVoteBack then value, deleted = false, true end

local first, empty = firstAlive(front)
if empty and not value then redis.call('DEL', entriesKey) end

-- Without a live waiter the hash may be gone, and the pause would create it without an expiry.
if first and released and not value and owesPause() then beginPause() end

-- The request must not create the hash, which would then never expire. A full server may refuse it.
if requestsPauses and redis.call('PTTL', entriesKey) > 0 then redis.pcall('HSET', entriesKey, PAUSES_UNTIL, digits(now + REQUEST_LASTS)) end

-- A lock that was free before this call may be missing from a holder's majority, unless this is that holder's release.
local mayServe = (deleted or channel ~= '') and not leavesFree
local handed = false
local firstAsksItself = first and first.ttl == 0
if firstAsksItself and neverCalled and not released then
  -- The first entry may be one that its process has forgotten. Another notice makes that process drop it.
  notify(first, VOTE, 0, NO_PAUSE)
elseif firstAsksItself then
  callOnce(first)
elseif first and not value and mayServe then
  handed = serve(first, false, runStart)
end

-- If the lock stays for WithMinHold, the waiters must learn for how long.
local kept = value and first
if released and not handed and (kept or not value) then publishRelease() end
return released and first and AWAITED or reply
