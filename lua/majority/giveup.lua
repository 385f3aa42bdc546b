-- Gives a lock up on one instance of a majority, if it is the owner's.
-- KEYS[1] lock; KEYS[2], with ARGV[4]: fence counter; then, as KEYS[2] or KEYS[3], for a Break: its mark
-- ARGV[1] value; ARGV[2] channel of those who wait, told only if somebody listens; ARGV[3] ms that the lock
--         stays, under a value that is no owner's, '0' none; for a fenced lock: ARGV[4] what the counter is raised to,
--         unless that is farther ahead of TIME than ARGV[5], in us, for which accept.lua does not take it
-- With the channel 'break' the lock stays under a value of its own, so that it is not taken for one of WithMinHold. The mark
-- lasts as long as the lease would have. It tells a retried release why the lock is gone. Its value refuses restores, unlike
-- that of a Break which was given only this server.
-- Returns 1 deleted, or left for that time; 0 absent; -1 somebody else's (or no lock at all).
local lockKey, fenceKey, markKey = KEYS[1], KEYS[2], KEYS[3]
local ownValue, channel, keepFor, raiseTo, maxLead = ARGV[1], ARGV[2], ARGV[3], ARGV[4], ARGV[5]
if not raiseTo then fenceKey, markKey = nil, KEYS[2] end
local RELEASED = 1

local value = read(lockKey)
if type(value) == 'table' and not string.find(value.err, 'WRONGTYPE', 1, true) then return value end
if fenceKey then
  local fence, t = redis.pcall('GET', fenceKey), redis.call('TIME')
  local now = t[1] * 1000000 + t[2]
  local lower = not fence or type(fence) == 'string' and (tonumber(fence) or math.huge) < tonumber(raiseTo)
  if lower and tonumber(raiseTo) <= now + tonumber(maxLead) + 1 then
    redis.pcall('SET', fenceKey, raiseTo, counterExpiry(ownValue, tonumber(raiseTo), now))
  end
end

local kept = ownValue .. (channel == 'break' and ':0.kept' or '.kept')
if keepFor ~= '0' and value == kept then return RELEASED end
if value ~= ownValue then return others(lockKey, value) end
if keepFor ~= '0' then
  local markFor = markKey and redis.call('PTTL', lockKey) or 0

  -- After this write, a full server lets the script go on.
  redis.call('PEXPIRE', lockKey, keepFor)
  redis.call('SET', lockKey, kept, 'PX', keepFor)
  if markFor > 0 then redis.call('SET', markKey, 'majority', 'PX', markFor) end
  return RELEASED
end

redis.call('DEL', lockKey)
local heard = channel ~= '' and redis.pcall('PUBSUB', 'NUMSUB', channel)[2]
if heard and heard ~= 0 then redis.pcall('PUBLISH', channel, channel) end
return RELEASED
