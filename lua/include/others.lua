-- What a script answers about a lock that is not the owner's; put before those that say so.
-- K lock; value what read has found there, false for nothing. After a failover a connection may still lead to the
-- old primary, which is a replica and knows nothing of the lock: only a server that could write may say that it is
-- lost. So a write is tried that changes nothing, and that a healthy server does not count as an error.
-- Its TTL of 1 ms matters only on a server where K can expire in the middle of a script.
-- Returns nothing itself. others returns 0 absent, or -1 somebody else's; or raises the server's refusal to write.
local function acceptsWrite(K)
  local left = redis.pcall('PTTL', K)
  if type(left) ~= 'number' then return false end
  if left == -2 then return redis.pcall('PEXPIRE', K, '1') == 0 end
  return not redis.pcall('SET', K, '', 'NX', 'PX', '1')
end
local function others(K, value)
  if not acceptsWrite(K) then
    -- A full server refuses SET, but may answer. It does not refuse this write, which fails for lack of a TTL.
    local tried = redis.pcall('PEXPIRE', K, 'x')
    local refused = type(tried) == 'table' and tried.err or ''
    if string.find(refused, 'READONLY', 1, true) or string.find(refused, 'NOREPLICAS', 1, true) then
      redis.call('PEXPIRE', K, 'x') -- which raises it
    end
  end
  return value and -1 or 0
end
