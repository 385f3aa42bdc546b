-- Sets what is left of one lease, if it is the owner's.
-- KEYS[1] lock
-- ARGV[1] owner value; ARGV[2] TTL in ms
-- Returns 1 set; 0 absent; -1 somebody else's (or no lock at all).
local value = read(KEYS[1])
if type(value) == 'table' then
  if string.find(value.err, 'WRONGTYPE', 1, true) then return -1 end
  return value
end
if value == ARGV[1] then return redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return others(KEYS[1], value)
