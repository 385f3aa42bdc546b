-- Gives a claim back, and remembers for 60000 ms by whom: a copy of its begin.lua may yet come. After record.lua.
-- KEYS[1] the record. ARGV[1] the run.
-- Returns 1; 0 if the record is not of this run.
if state and (state ~= 'running' or run ~= ARGV[1]) then return 0 end
redis.call('DEL', KEYS[1])
redis.call('HSET', KEYS[1], 'gone', ARGV[1])
return redis.call('PEXPIRE', KEYS[1], 60000)
