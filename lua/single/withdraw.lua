-- Repeats releases on a new primary, which may have missed them. It hands no lock over: somebody else may hold it already.
-- KEYS[3i-2] lock; KEYS[3i-1] its queue; KEYS[3i] its waiters. A single lock may come without these two.
-- ARGV[4i-3] owner value, which leaves the queue; ARGV[4i-2] the value to remove, or ''; ARGV[4i-1], unless '': the lock
-- stays under this value, for ARGV[4i] ms; ARGV[#ARGV] the primary's run_id: there a lock is kept for WithMinHold even if it is absent
-- Returns 1 for each; 0 if another value is in the way of such a lock.
local out = {}
for i = 1, #ARGV / 4 do
  local K, Q, W = KEYS[3 * i - 2], KEYS[3 * i - 1], KEYS[3 * i]
  local owner, old, new, ms = ARGV[4 * i - 3], ARGV[4 * i - 2], ARGV[4 * i - 1], ARGV[4 * i]
  if Q and redis.pcall('ZREM', Q, owner) == 1 then redis.pcall('HDEL', W, owner) end
  local value = read(K)
  local ours = old ~= '' and value == old
  local missed = not ours and value ~= new and string.sub(new, -5) == '.kept' and isServer(ARGV[#ARGV])
  if ours or (missed and not value) then
    redis.call('DEL', K)
    if new ~= '' then redis.call('SET', K, new, 'PX', ms) end
  end
  if i == 1 then others(K) end -- which fails on a replica
  out[i] = missed and value and 0 or 1
end
return out
