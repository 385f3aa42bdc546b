-- Runs step, a script for one lock on an instance of a majority, for the lock of one place, and keeps the list of
-- places in step with it; see slots.lua. A place that is not listed has ended, as when K was broken.
-- KEYS[1] the place's lock, and the other keys of step; then K and P
-- ARGV[1] value, and the other arguments of step; then slot, limit, and what step does: 'take', 'restore' or ''
-- With the verb 'yield' it is a 'take' that is refused while somebody waits: then the queue is the last key, KEYS[#KEYS].
-- Returns {1, '', 0, ...} taken, or {0, holder's value, PTTL in ms, ...} held, each with what vacant.lua has said
--         before, unless K is no limit's or its list is lost; else what step does.
local slot, limit, verb = unpack(ARGV, #ARGV - 2)
local keys, behind = #KEYS, false
if verb == 'yield' then keys, verb, behind = keys - 1, 'take', redis.call('PTTL', KEYS[#KEYS]) ~= -2 end
local K, P = unpack(KEYS, keys - 1)
local now, whole, before = time(), read(K), read(KEYS[1])
if type(whole) == 'table' and (verb ~= '' or not string.find(whole.err, 'WRONGTYPE', 1, true)) then return whole end
local list = whole == GROUP and redis.call('GET', P)
if verb ~= '' and whole and not list and others(K, whole) then return {0, whole, redis.call('PTTL', K)} end
local places = open(list or '/ ', now)
local ends = deadlineOf(places, slot)
if type(before) == 'string' and not ends and redis.call('DEL', KEYS[1]) then before = false end
local free = verb == 'take' and before ~= ARGV[1] and type(before) ~= 'table' and vacant(places, limit)
if free and behind then free[1] = string.gsub(free[1], 'y', '-') end
if free and string.sub(free[1], slot + 1, slot + 1) ~= 'y' and others(K, whole) then
  return {0, before or whole or '', before and ends - now or math.max(redis.call('PTTL', K), 0), unpack(free)}
end
local reply = step({unpack(KEYS, 1, keys - 2)}, {unpack(ARGV, 1, #ARGV - 3)})
local after, left = read(KEYS[1]), redis.call('PTTL', KEYS[1])
if before == ARGV[1] or after == ARGV[1] or ends and not after then
  save(K, P, places, slot, limit, after and time() + left, now)
end
return free and after == ARGV[1] and {1, '', 0, unpack(free)} or reply
