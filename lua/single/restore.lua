-- Puts exclusive locks back on a new primary, and raises what is left of those that it has.
-- KEYS[i] lock
-- ARGV[1] the primary's run_id; ARGV[3i-1] the lock's owner value; ARGV[3i] its TTL in ms; ARGV[3i+1] until when it may be
-- put back, in ms of Unix time
-- Returns for each: 1 the owner's; 0 absent; -1 somebody else's; 3 this is another server, and nothing was done.
local out, here, now = {}, isServer(ARGV[1]), time()
for i = 1, #KEYS do
  local K = KEYS[i]
  local value = here and read(K)
  if not here then
    out[i] = 3
  elseif value == ARGV[3 * i - 1] then
    redis.call('PEXPIRE', K, math.max(redis.call('PTTL', K), tonumber(ARGV[3 * i])))
    out[i] = 1
  elseif not value and now < tonumber(ARGV[3 * i + 1]) then
    redis.call('PEXPIRE', K, ARGV[3 * i]) -- after a write, a full server lets a script go on
    redis.call('SET', K, ARGV[3 * i - 1], 'PX', ARGV[3 * i])
    out[i] = 1
  else
    out[i] = others(K, value)
  end
end
return out
