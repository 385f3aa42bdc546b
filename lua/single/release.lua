-- Gives the lock up if it is the owner's, and the owner's place in the queue if it is not.
-- KEYS[1] lock; then, unless the lock has no queue: KEYS[2] queue, KEYS[3] waiters, KEYS[4] fence counter
-- ARGV[1] owner value; ARGV[2] the caller's channel, on which it need not be told; ARGV[3], unless '': the lock stays
--         for so many ms, under a value that is no owner's; ARGV[4], ARGV[5], ARGV[6]: see hand in queue.lua;
--         ARGV[7], if given: the owner is a waiter whose context was canceled after so many ms, see rush.lua
-- Returns 1 deleted, or left for that time; what hand returns: handed over, or left and
--         told with call 0; 0 absent; -1 somebody else's (or no lock at all); AGAIN, see steps.lua.
local value = read(KEYS[1])
if type(value) == 'table' and not string.find(value.err, 'WRONGTYPE', 1, true) then return value end
local kept = ARGV[3] and ARGV[3] ~= '' and ARGV[1] .. '.kept'
if kept and value == kept then return 1 end
if value ~= ARGV[1] then
  if KEYS[3] and ARGV[7] then noteTimeout(KEYS[2], KEYS[3], ARGV[1], ARGV[7], value) end
  if KEYS[3] then drop(KEYS[2], KEYS[3], ARGV[1]) end
  if KEYS[3] and type(value) == 'string' and string.sub(value, -6) == '.group' then -- readers may have waited for it alone
    local head, rest = first(KEYS[2], KEYS[3])
    if head then tell(rest, nil, '0 0 ' .. head) end
  end
  return others(KEYS[1], value)
end
if kept then
  redis.call('PEXPIRE', KEYS[1], ARGV[3]) -- after a write, a full server lets a script go on
  redis.call('SET', KEYS[1], kept, 'PX', ARGV[3])
  if not KEYS[3] then return 1 end
  local head, rest = first(KEYS[2], KEYS[3]) -- it asks, and then knows when to ask again
  if not head then return 1 end
  tell(rest, ARGV[2], '0 0 ' .. head)
  return {1, head, 0, '0'}
end
local handed = KEYS[3] and hand(KEYS[1], KEYS[2], KEYS[3], KEYS[4], ARGV[2], ARGV[4], ARGV[5], ARGV[6])
if handed then return handed end
if unfinished then return AGAIN end
redis.call('DEL', KEYS[1])
return 1
