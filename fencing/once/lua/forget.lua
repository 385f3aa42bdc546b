-- Deletes a record, after record.lua. KEYS[1] the record.
-- Returns 1; 0 if there is none. The key then stays, because it may be a hash that record.lua could not recognize as other data.
if not isRecord then return 0 end
return redis.call('DEL', KEYS[1])
