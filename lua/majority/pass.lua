-- Runs step, which is giveup.lua, and then serves the queue. For a waiter it also removes the entry, and gives back what
-- earlier rounds have got, but never what a later one has. It has the keys of line.lua.
-- ARGV[1] value; ARGV[2] channel of those who listen for releases; ARGV[3], ARGV[4] and ARGV[5] as in giveup.lua
-- ARGV[6] ms for which the lock stays free for those outside the queue, or '0', or absent
-- Returns what step does, but 2 in place of 1 if somebody waits.
if refused then return step(stepKeys, ARGV) end
local reply = step(stepKeys, {ARGV[1], ARGV[3] == '0' and '' or ARGV[2], ARGV[3], ARGV[4], ARGV[5]})
if type(reply) == 'table' then return reply end
local deleted = reply == 1 and ARGV[3] == '0'
local value = not deleted and read(K)
local owner, round = roundOf(ARGV[1])
if owner then
  local own, holder, heldRound = entryOf(owner), roundOf(value)
  if own and own.round <= round then remove(owner, own) end
  if holder == owner and heldRound < round then
    redis.call('DEL', K)
    value = false
  end
end
local pauses = reply == 1 and not value and (ARGV[6] or '0') ~= '0' and redis.call('ZCARD', Q) > 0
if pauses then
  runStart = now + ARGV[6]
  redis.call('HSET', W, '', digits(runStart))
end
local entry, got = advance(not value)
if not entry and not value and redis.call('ZCARD', Q) == 0 then redis.call('DEL', W) end
local handed = got and entry.ttl > 0
local kept = value and entry and ARGV[2] ~= 'break' -- it stays for WithMinHold, and the waiters must learn how long
if reply == 1 and (kept or not value) and not handed and listeners(ARGV[2]) > 0 then redis.pcall('PUBLISH', ARGV[2], ARGV[2]) end
return reply == 1 and entry and 2 or reply
