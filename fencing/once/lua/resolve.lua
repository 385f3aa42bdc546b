-- Puts a result in place of any record but another result, after record.lua. KEYS[1] the record. ARGV[1] the result,
-- ARGV[2] how long it is kept, in ms, '0' for ever.
-- Returns 1, also if this result is there already; 0 if another one is.
if state == 'done' then return payload == ARGV[1] and 1 or 0 end
local now = redis.call('TIME')[1]
if not state then redis.call('DEL', KEYS[1]) end -- This removes the TTL of abandon.lua.
local record = {'state', 'done', 'run', '', 'since', now, 'payload', ARGV[1]}
local stored = redis.pcall('HSET', KEYS[1], unpack(record))
if type(stored) == 'table' then
  -- A full server accepts the HSET after another write, even after this one, which is invalid and changes nothing.
  redis.pcall('PEXPIRE', KEYS[1], 'x')
  redis.call('HSET', KEYS[1], unpack(record))
end
if ARGV[2] ~= '0' then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return 1
