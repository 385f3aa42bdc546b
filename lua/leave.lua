-- Gives up a shared lock, places of a limit, or the wait for them, and serves the queue. Keys as in group.lua.
-- ARGV[1] owner value; ARGV[2] the caller's channel; ARGV[3], unless '': what it has stays taken for so many ms
-- Returns {1 given up, 0 absent, or -1 somebody else's; messages for the caller's waiters}; AGAIN, also
--         behind these, see steps.lua.
if unfinished then
  save()
  return AGAIN
end
local owner, kept, out = ARGV[1], ARGV[3] ~= '' and ARGV[1] .. '.kept', 1
local limit, token, slots = holder(owner)
if limit and kept and not holder(kept) then -- else a late copy has let it in once more
  redis.call('HDEL', P, owner, '@' .. owner)
  redis.call('HSET', P, kept, limit .. ' ' .. token .. ' ' .. slots)
  expire(kept, ARGV[3])
  redis.call('ZREM', H, owner)
elseif limit then
  remove(owner)
elseif value == owner then -- it was not converted
  value = kept
  if kept then
    redis.call('PEXPIRE', K, ARGV[3]) -- after a write, a full server lets a script go on
    redis.call('SET', K, kept, 'PX', ARGV[3])
  else
    redis.call('DEL', K)
  end
elseif not (kept and (value == kept or holder(kept))) then
  if Q then drop(Q, W, owner) end
  out = others(K, not g and value)
  if Q and g then g.changed = true end -- K may have been prolonged for this waiter, see awaitKept
end
local untold = Q and select(2, admit(nil, ARGV[2])) or {}
if unfinished and out == 1 and not value then -- the caller keeps the key until the next step, so that nobody overtakes
  redis.call('SET', K, owner, 'PX', '2000')
  return AGAIN
end
save()
if Q then awaitKept() end
return {out, untold, unfinished and AGAIN or nil}
