-- Reads the value of a lock; put before all scripts that do. K lock. Data of any size may stand at its key, so
-- only one byte more is read than a lock's value can have. GET tells an empty value from none, and serves
-- users without the right to GETRANGE.
-- Returns nothing itself. read returns the value, false for none, or an error as a table.
local function read(K)
  local value = redis.pcall('GETRANGE', K, '0', '256')
  if value == '' or type(value) ~= 'string' then return redis.pcall('GET', K) end
  return value
end
