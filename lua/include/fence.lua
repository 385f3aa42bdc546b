-- The fence counter of a lock on one instance of a majority; put before all scripts that write it.
-- A value that ends with ':0:' and its token is that of a lock with fencing.ClockFloor, whose counter expires. It lasts until
-- the instance's clock is COUNTER_TTL ms past the number in it. Such a lock gets no token that is MAX_TOKEN_AGE ms behind that
-- clock, so whatever an expired counter would have refused is still refused. The difference allows for a clock that is set back.
-- Tokens and the argument micros, which is TIME, are in us.
-- Returns nothing itself.
local COUNTER_TTL, MAX_TOKEN_AGE = 604800000, 518400000

local function counterExpires(value)
  return string.find(value, ':0:%d+$') ~= nil
end

-- counterFor returns the number that the token of the lock with this value must exceed. For a token that is too old that is
-- the clock, so that the client's next proposal is accepted.
local function counterFor(value, token, counter, micros)
  local isTooOld = counterExpires(value) and token <= micros - MAX_TOKEN_AGE * 1000
  return isTooOld and math.max(counter, micros) or counter
end

-- counterExpiry returns the last arguments of the SET by which the lock with this value writes a number to its counter.
local function counterExpiry(value, number, micros)
  if not counterExpires(value) then return end
  local ahead = math.max(number - micros, 0)
  return 'PX', string.format('%.0f', COUNTER_TTL + math.floor(ahead / 1000))
end
