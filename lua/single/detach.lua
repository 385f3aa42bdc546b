-- Leaves a lock to whoever attaches to it next, under a value that is no owner's: nothing renews or ends it.
-- KEYS[1] lock; KEYS[2], given if an earlier owner has drawn its token: the claim, a hash
-- ARGV[1] owner value; ARGV[2] ms that it is left for; ARGV[3] that earlier owner
-- Returns 1 left, also to a repetition; 0 absent; -1 somebody else's (or no lock at all).
local value = read(KEYS[1])
if type(value) == 'table' then
  if string.find(value.err, 'WRONGTYPE', 1, true) then return -1 end
  return value
end
local left = ARGV[1] .. '.detached'
if value == left then return others(KEYS[1], value) and 1 end
if value ~= ARGV[1] then return others(KEYS[1], value) end
if KEYS[2] then
  redis.call('DEL', KEYS[2])
  redis.call('HSET', KEYS[2], ARGV[1], ARGV[3])
  redis.call('PEXPIRE', KEYS[2], ARGV[2])
end
redis.call('PEXPIRE', KEYS[1], ARGV[2]) -- After this write, a full server accepts the SET.
redis.call('SET', KEYS[1], left, 'PX', ARGV[2])
return 1
