-- What most releases are: the lock is the owner's and nobody waits. It needs two keys, and stands before all
-- else that release.lua needs, because to define that takes longer than to run this.
-- KEYS[1] lock; KEYS[2] queue
-- ARGV[1] owner value
-- Returns 1 deleted; 2 nothing was done, because somebody waits: call again with all keys; or goes on with release.lua.
if #KEYS == 2 and read(KEYS[1]) == ARGV[1] then
  if redis.pcall('EXISTS', KEYS[2]) ~= 0 then return 2 end
  return redis.call('DEL', KEYS[1])
end
