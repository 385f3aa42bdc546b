-- Writes or removes notes on what the holders of locks wait for, on one instance of a majority.
-- KEYS[i] the hash of a lock's notes
-- ARGV[1] how long they stay, in ms, or '0' to remove them; ARGV[2i] the ID of a note; ARGV[2i+1] its text
-- Returns {'', ''}. A value is the note's deadline, a space, and its text.
local deadline = string.format('%.0f ', time() + ARGV[1])
for i = 1, #KEYS do
  if ARGV[1] == '0' then
    redis.call('HDEL', KEYS[i], ARGV[2 * i])
  else
    redis.call('HSET', KEYS[i], ARGV[2 * i], deadline .. ARGV[2 * i + 1])
    if redis.call('PTTL', KEYS[i]) < tonumber(ARGV[1]) then redis.call('PEXPIRE', KEYS[i], ARGV[1]) end
  end
end
return {'', ''}
