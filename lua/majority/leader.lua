-- Tells who has a lock on one instance of a majority, and what it has announced; see announced.lua.
-- KEYS[1] lock; KEYS[2], unless the lock can have none: announcement
-- Returns {value, '' if free; the text, '' if there is none of this holder}; an error.
local value = read(KEYS[1])
if type(value) == 'table' then return value end
others(KEYS[1], value)
local told = value and KEYS[2] and redis.call('GET', KEYS[2])
if not told or string.sub(told, 1, #value + 1) ~= value .. '\n' then return {value or '', ''} end
return {value, string.sub(told, #value + 2)}
