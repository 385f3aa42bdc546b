-- Runs step, a script for one lock on an instance of a majority, and keeps a leader's announcement beside that lock
-- for as many ms as it lasts: the lock's value, a line feed, and the text.
-- KEYS[1] lock, and the other keys of step; KEYS[#KEYS] announcement
-- ARGV[1] value, and the other arguments of step; ARGV[#ARGV] the text
-- Returns what step does.
local head = ARGV[1] .. '\n'
local reply = step({unpack(KEYS, 1, #KEYS - 1)}, {unpack(ARGV, 1, #ARGV - 1)})
if read(KEYS[1]) == ARGV[1] then
  redis.call('SET', KEYS[#KEYS], head .. ARGV[#ARGV], 'PX', math.max(redis.call('PTTL', KEYS[1]), 1))
elseif string.sub(tostring(read(KEYS[#KEYS])), 1, #head) == head then
  redis.call('DEL', KEYS[#KEYS])
end
return reply
