-- Reads keys on one instance of a majority, for an inspector. It changes nothing.
-- KEYS[i] any key
-- ARGV[1] the last byte to read of each value
-- Returns {value, PTTL in ms} of each key, in one list; the value is '' if the key is absent or no string.
local found = {}
for i = 1, #KEYS do
  local value = redis.pcall('GETRANGE', KEYS[i], '0', ARGV[1])
  if type(value) == 'table' and not string.find(value.err, 'WRONGTYPE', 1, true) then return value end
  found[#found + 1] = type(value) == 'string' and value or ''
  found[#found + 1] = redis.call('PTTL', KEYS[i])
end
return found
