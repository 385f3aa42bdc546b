-- Ends a run, after record.lua. KEYS[1] the record. ARGV[1] the run, ARGV[2] the new state, ARGV[3] its payload, ARGV[4] how long a
-- result is kept, in ms, '0' for ever. A record that was lost is made again: what has been done must not be done twice.
-- Returns 1, also to a repetition; 0 if the record is not of this run any more.
if state and not (run == ARGV[1] and (state == 'running' or state == ARGV[2])) then return 0 end
local now = redis.call('TIME')[1]
if not state then redis.call('DEL', KEYS[1]) end -- This removes the TTL of abandon.lua.
local record = {'state', ARGV[2], 'run', ARGV[1], 'since', now, 'payload', ARGV[3]}
local stored = redis.pcall('HSET', KEYS[1], unpack(record))
if type(stored) == 'table' then
  -- A full server accepts the HSET after another write, even after this one, which is invalid and changes nothing.
  redis.pcall('PEXPIRE', KEYS[1], 'x')
  redis.call('HSET', KEYS[1], unpack(record))
end
if ARGV[2] == 'done' and ARGV[4] ~= '0' then redis.call('PEXPIRE', KEYS[1], ARGV[4]) end
return 1
