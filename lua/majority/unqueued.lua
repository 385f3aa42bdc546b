-- The beginning of pass.lua, which is all that runs for a lock without a queue.
-- KEYS[1] lock; KEYS[3] hash of the queue; KEYS[4] fence counter
-- ARGV[1] value; ARGV[4] what the counter is raised to, or '0', or absent
-- Returns what step does, which is giveup.lua.
local stepKeys = {KEYS[1], ARGV[4] and ARGV[4] ~= '0' and KEYS[4] or nil}
if not string.find(ARGV[1], '.00', 1, true) and redis.call('PTTL', KEYS[3]) == -2 then return step(stepKeys, ARGV) end
