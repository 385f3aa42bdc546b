-- The fence counter of a lock on one instance of a majority; put before all scripts that write it.
-- A value that ends with ':0:' and its token is that of a lock with fencing.ClockFloor, whose counter expires. It lasts until
-- the instance's clock is COUNTER_TTL ms past the number in it. No token is accepted that is MAX_TOKEN_AGE ms behind that
-- clock, so whatever an expired counter would have refused is still refused. The difference allows for a clock that is set back.
-- Tokens and the argument micros, which is TIME, are in us.
-- Returns nothing itself.
local COUNTER_TTL, MAX_TOKEN_AGE = 604800000, 518400000

-- counterFor returns the number that a token must exceed. For a token that is too old that is the clock, so that the client's
-- next proposal is accepted. This holds for all tokens, because the last writer of the counter may have had other options.
local function counterFor(token, counter, micros)
  local isTooOld = token <= micros - MAX_TOKEN_AGE * 1000
  return isTooOld and math.max(counter, micros) or counter
end

-- counterExpiry returns the last arguments of the SET by which the lock with this value writes a number to its counter.
local function counterExpiry(value, number, micros)
  if not string.find(value, ':0:%d+$') then return end
  local ahead = math.max(number - micros, 0)
  return 'PX', string.format('%.0f', COUNTER_TTL + math.floor(ahead / 1000))
end
