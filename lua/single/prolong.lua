-- Renews or extends the leases of holders in one group. Keys K, H, P as in group.lua.
-- ARGV[1] 'renew', which never shortens, or 'extend'; ARGV[i] owner value; ARGV[i+1] its TTL in ms
-- Returns for each: 1 renewed or extended; 2 a renewal found more left than its TTL; 0 the lock is absent, or a group
--         without this holder; -1 it has any other value, or a part of its group was evicted. An error is the whole reply.
local out = {}
if g then redis.call('PEXPIRE', P, redis.call('PTTL', K) + 1000) end -- after a write, a full server lets a script go on
for i = 2, #ARGV, 2 do
  local deadline = g and redis.call('ZSCORE', H, ARGV[i])
  if deadline and tonumber(deadline) <= now then deadline = nil end -- expired, but not yet dropped
  local left = deadline and deadline - now or value == ARGV[i] and redis.call('PTTL', K)
  local longer = left and ARGV[1] == 'renew' and left > tonumber(ARGV[i + 1])
  if deadline then
    expire(ARGV[i], longer and left or ARGV[i + 1])
  elseif left then -- it was not converted
    redis.call('PEXPIRE', K, longer and left or ARGV[i + 1])
  end
  out[i / 2] = longer and 2 or left and 1 or others(K, not g and value)
end
save()
return out
