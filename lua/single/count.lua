-- Counts the caller among the Lockers that use this primary, once in each round; see fleet.lua.
-- KEYS[1] the record, see primary.lua
-- ARGV[1] the caller's grace in ms; ARGV[2] the round in which it was last counted, or 0
-- Returns {the size of the fleet; the round; the server's connections, or 0 if it does not tell}, or {} if the record is missing.
local M, now, grace = KEYS[1], time(), ARGV[1]
if not redis.call('HGET', M, 'since') then return {} end
local round, counted, fleet = readCount(M, now, grace)
if now >= round then
  fleet = counted
  round, counted = now + roundLength(grace), 0
end
if tonumber(ARGV[2]) ~= round then
  counted = counted + 1
  local function text(n) return string.format('%.0f', n) end
  redis.call('HDEL', M, '') -- after a write, a full server lets a script go on
  redis.call('HSET', M, 'round', text(round), 'counted', text(counted), 'fleet', text(fleet))
end
local conns = string.match(tostring(redis.pcall('INFO', 'clients')), 'connected_clients:(%d+)')
return {math.max(counted, fleet), round, tonumber(conns) or 0}
