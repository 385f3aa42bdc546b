-- Tells who holds a lock, with its token and what is told of it, as they are at one moment.
-- KEYS[1] lock; KEYS[2] fence counter; KEYS[3] description
-- Returns {value, '' if free; PTTL in ms; the counter; what is told, if that is of this holder}; an error.
local value, token = read(KEYS[1]), read(KEYS[2])
if type(value) == 'table' then return value end
others(KEYS[1], value)
local about = value and redis.call('HGET', KEYS[3], 'owner') == value and redis.call('HGET', KEYS[3], 'about')
return {string.sub(value or '', 1, 256), redis.call('PTTL', KEYS[1]), type(token) == 'string' and token or '', about or ''}
