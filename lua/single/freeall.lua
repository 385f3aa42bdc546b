-- Does what free.lua does for several locks. It leaves to release.lua those that are not the owner's or have waiters,
-- and so does no harm on a server that a proxy has chosen for another key.
-- KEYS[2i-1] lock; KEYS[2i] its queue
-- ARGV[i] its owner value
-- Returns for each: 1 deleted; 2 nothing was done.
local out = {}
for i = 1, #ARGV do
  local unwanted = read(KEYS[2 * i - 1]) == ARGV[i] and redis.pcall('EXISTS', KEYS[2 * i]) == 0
  out[i] = unwanted and redis.pcall('DEL', KEYS[2 * i - 1]) == 1 and 1 or 2
end
return out
