-- Reads hashes on one instance of a majority, for an inspector. It changes nothing.
-- KEYS[i] a hash
-- Returns {TIME in ms, and for each key a list of its fields and values, or false if it is no hash or the user may not read it}.
local found = {string.format('%.0f', time())}
for i = 1, #KEYS do
  local fields = redis.call('PTTL', KEYS[i]) == -2 and {} or redis.pcall('HGETALL', KEYS[i])
  found[i + 1] = not fields.err and fields
end
return found
