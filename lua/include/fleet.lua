-- The count of the Lockers in a primary's record; put before primary.lua and count.lua. They count themselves in rounds:
-- 'round' is when the latest round ends, in ms of Unix time; 'counted' is its count; 'fleet' is the count of the round before.
-- Returns nothing itself. roundLength: in ms, a little longer than the time between two counts of a Locker with this grace;
-- readCount: the three fields, which are all 0 if the round ended long ago, or the clock was set far back.
local function roundLength(grace) return math.max(12000, tonumber(grace)) + math.floor(grace / 3) end
local function readCount(recordKey, now, grace)
  local function number(name) return tonumber(redis.call('HGET', recordKey, name)) or 0 end
  local round, longestRound = number('round'), 2 * 60000
  if now > round + 2 * roundLength(grace) or now < round - longestRound then return 0, 0, 0 end
  return round, number('counted'), number('fleet')
end
