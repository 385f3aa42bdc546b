-- Raises a fence counter to a token that a new primary may have missed, or keeps it for a detached lock.
-- KEYS[1] fence counter
-- ARGV[1] token, or '' for none; ARGV[2] 1 the counter expires after 604800000 ms, see token.lua; ARGV[3], if given: its least TTL in ms
-- Returns 1, or an error.
local counter = read(KEYS[1])
if type(counter) == 'table' then return counter end
local lower = not counter or #counter < #ARGV[1] or (#counter == #ARGV[1] and counter < ARGV[1]) -- numbers would lose digits
local raises = lower and ARGV[1] ~= ''
others(KEYS[1]) -- Its write fails on a replica, and makes a full server accept the SET.
if raises and ARGV[2] == '1' then
  redis.call('SET', KEYS[1], ARGV[1], 'PX', '604800000')
elseif raises then
  redis.call('SET', KEYS[1], ARGV[1])
end
if ARGV[3] then outlast(KEYS[1], ARGV[3]) end
return 1
