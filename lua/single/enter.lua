-- Takes a shared lock, or places of a limit, if there is room and nobody waits before. An exclusive lock of the
-- same owner is converted, and its shared lock gets the token that it lacks.
-- Keys as in group.lua. ARGV[1] owner value; ARGV[2] its call's number if it waits, 0 if
-- it does not, -1 if it only converts; ARGV[3] TTL in ms; ARGV[6], ARGV[8] and the others as in wait.lua
-- Returns {1, token, 0, slots} taken; {2, token, ms left, slots} the owner's already; as wait.lua if it is held,
--         with the holder whose lease ends first, and for a limit the places taken and the smallest limit as its
--         6th and 7th element; AGAIN, also behind a grant, see steps.lua; an error.
if type(value) == 'table' then return value end
local owner, fenced, limit, places = ARGV[1], string.match(ARGV[6], '^%d+ (%d)%+(%d+)%+(%d+)')
local rejoined = ARGV[8] and not unfinished and value ~= owner and not holder(owner) and rejoin(K, Q, W)
if rejoined then
  save()
  return rejoined
end
local before = not unfinished and admit(owner)
if unfinished or (moreToAdmit and ARGV[2] == '0') then -- one who does not wait may fit behind them
  save()
  return AGAIN
end
local held, token, slots = holder(owner)
local lacksToken = held == '0' and token == '0' and fenced ~= '0'
if lacksToken or value == owner then others(K) end -- After its write, a full server lets the script go on.
if lacksToken then
  local drawn, err = draw(held, fenced)
  if not drawn then
    save()
    return {err = err}
  end
  token, g.token, g.changed = drawn, drawn, true
  redis.call('HSET', P, owner, held .. ' ' .. token .. ' ' .. slots)
end
local out = token and {2, token, redis.call('ZSCORE', H, owner) - now, slots}
if not out and (value == owner or ARGV[2] ~= '-1' and (before or owner) == owner and fits(limit, places)) then
  local ms = value == owner and math.max(redis.call('PTTL', K), tonumber(ARGV[3])) or ARGV[3]
  token, slots = add(owner, ms, fenced, limit, places)
  out = token and {1, token, 0, slots} or {err = slots}
end
if out and before then
  drop(Q, W, owner)
  if out[1] == 1 then admissions = STEP end
  admit()
  if unfinished then out[5] = AGAIN end
end
save()
if not out or out[1] == 2 then others(K, value) end
if not out then
  local name, left = g and g.first[1] or value or '', g and g.first[2] - now or redis.call('PTTL', K)
  out = tonumber(ARGV[2]) > 0 and enqueue(K, Q, W, name, left, now) or {0, string.sub(name, 1, 256), left}
  if out ~= AGAIN and g and limit ~= '0' and not g.taken['0'] then
    out[4], out[5] = out[4] or 0, out[5] or 0
    out[6], out[7] = usage(limit)
  end
end
awaitKept(owner)
return out
