-- Counts up a number in the primary's record. A later primary that has this number has got all writes before it.
-- KEYS[1] the record, see primary.lua
-- ARGV[1] the server's run_id; ARGV[2] 'since' of its record
-- Returns the number; 0 the record is missing, or another; -1 this is another server. It fails on a replica.
local M, field = KEYS[1], 'stamp:' .. ARGV[2]
if not isServer(ARGV[1]) then return -1 end
redis.call('HDEL', M, '') -- after a write, a full server lets a script go on
if redis.call('HGET', M, 'since') ~= ARGV[2] then return 0 end
local number = (tonumber(redis.call('HGET', M, field)) or 0) + 1
redis.call('HSET', M, field, string.format('%.0f', number))
return number
