-- Tells more of one holder in a group, if it is one; see group.lua.
-- KEYS[1] lock, by which the script is routed; KEYS[2] the hash of holders
-- ARGV[1] owner value; ARGV[2] what is told; ARGV[3] since when it holds, in ms of Unix time
-- Returns 1 told; 0 no holder.
if redis.call('EXISTS', KEYS[1]) == 0 or not redis.call('HGET', KEYS[2], ARGV[1]) then return 0 end
redis.call('HSET', KEYS[2], '@' .. ARGV[1], ARGV[3] .. ' ' .. ARGV[2])
return 1
