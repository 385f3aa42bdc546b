-- Checks that the lock is still the leader's, and tells its followers for how long.
-- KEYS[1] lock
-- ARGV[1] owner value; ARGV[2] PUBLISH or SPUBLISH; ARGV[3] the followers' channel
-- Returns {1, receivers} the owner's, with 0 if it has no permission to publish; 0 absent; -1 somebody else's; an error.
local value = read(KEYS[1])
if type(value) == 'table' and not string.find(value.err, 'WRONGTYPE', 1, true) then return value end
local lost = others(KEYS[1], value) -- fails on a former primary, which must not reassure its subscribers
if value ~= ARGV[1] then return lost end
local receivers = redis.pcall(ARGV[2], ARGV[3], string.format('%d %s', redis.call('PTTL', KEYS[1]), ARGV[1]))
return {1, type(receivers) == 'number' and receivers or 0}
