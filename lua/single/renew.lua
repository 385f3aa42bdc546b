-- Raises what is left of each lease to its TTL, if it is the owner's. It never
-- shortens: a renewal that runs late must not undo an Extend that was longer.
-- KEYS[i] lock; ARGV[2i-1] its owner value; ARGV[2i] its TTL in ms
-- Returns for each: 1 renewed; 2 it has more left than its TTL; 0 absent; -1 somebody else's;
--         -4 a Break on a majority has blocked it, see giveup.lua; or an error's text.
local BLOCKED = -4
local out = {}
for i = 1, #KEYS do
  local value = read(KEYS[i])
  if type(value) == 'table' then
    out[i] = string.find(value.err, 'WRONGTYPE', 1, true) and -1 or value.err
  elseif value == ARGV[2 * i - 1] then
    local left = redis.call('PTTL', KEYS[i])
    out[i] = left > tonumber(ARGV[2 * i]) and 2 or 1
    redis.call('PEXPIRE', KEYS[i], out[i] == 2 and left or ARGV[2 * i])
  elseif value == ARGV[2 * i - 1] .. ':0.kept' then
    out[i] = BLOCKED
  else
    out[i] = others(KEYS[i], value)
  end
end
return out
