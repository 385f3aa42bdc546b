-- One round of a waiter on an instance of a majority: gives back what its earlier rounds have got, writes its entry, and
-- gives a free lock to the first waiter. It has the keys of line.lua.
-- KEYS[5] with a token the floor of all counters; for a place the list of slots.lua
-- ARGV[1] value; ARGV[2] TTL in ms, or '0'; ARGV[3] token, or '0'; ARGV[4] how far that may be ahead of TIME, in us
-- ARGV[5] ticket, or '0' to draw one; ARGV[6] ms waited; ARGV[7] most waiters, or '0'; ARGV[8] channel; ARGV[9] 'limit holds'
-- ARGV[10] the number of this instance; ARGV[11] '1' leaves a free lock to a holder that will restore it here
-- ARGV[12] the ticket that the waiter proposes: its time in us. It is ignored if that is far from TIME.
-- ARGV[13] '1' leaves no entry: the waiter is about to give up
-- Returns {code, holder's value, ms left, ticket, counter or TIME, pause, 1 if the process was unknown, value of the first
--         entry if it is this process's}. Codes: 1 vote; 0 queued; -1 token too low; -2 too far ahead; 2 this round has
--         run, or a later one; 3 the queue is full; 4 left free; 5 the user may not use a queue.
local MAX_SKEW, QUEUE_TTL = 100000, '3000'
local value = read(K)
if type(value) == 'table' then return value end
if type(waiters) == 'table' and string.find(waiters.err, 'WRONGTYPE', 1, true) then return waiters end
if refused then return {5, ''} end

local owner, round = roundOf(ARGV[1])
local holder, heldRound = roundOf(value)
local old = entryOf(owner)
if (holder == owner and heldRound >= round) or (old and old.round >= round) then return {2, ''} end

local token, refusal, bound = tonumber(ARGV[3]), -1, 0
if token > 0 then
  local floor = tonumber(redis.call('GET', KEYS[5]) or 0)
  if not floor or not tonumber(redis.call('GET', F) or 0) then
    return redis.error_reply('ERR the fence counter or the floor is not a number')
  end
  if token <= floor then token, bound = -1, floor end
  if token > micros + tonumber(ARGV[4]) then token, refusal, bound = -1, -2, micros end
end

local ticket, most = ARGV[5], tonumber(ARGV[7])
if ticket == '0' then
  if most > 0 and waiters >= most then
    purge(0, MAX_DROPS)
  elseif waiters > 1 and processOf(ARGV[8]) == 0 then -- a new process may follow one that has crashed
    purge(-8, -1)
  end
  if most > 0 and not old and holder ~= owner and redis.call('ZCARD', Q) >= most then
    return {3, value or '', value and redis.call('PTTL', K) or 0}
  end
  local last = waiters > 0 and redis.call('ZRANGE', Q, '-1', '-1', 'WITHSCORES')[2] or 0
  local proposed = tonumber(ARGV[12] or 0)
  ticket = digits(math.max(last + 1, math.abs(proposed - micros) <= MAX_SKEW and proposed or micros))
end
local deadline, entries = processOf(ARGV[8])
redis.call('ZADD', Q, ticket, owner)
redis.call('PEXPIRE', Q, QUEUE_TTL)
redis.call('HSET', W, ARGV[8], digits(now + WINDOW) .. ' ' .. (old and entries or entries + 1), owner, table.concat({
  round, ticket, digits(now - ARGV[6]), digits(VETTED), digits(token), ARGV[10], ARGV[2], ARGV[8], ARGV[9], ARGV[1]}, ' '))
redis.call('PEXPIRE', W, QUEUE_TTL)
if round % 4 == 0 and waiters > 1 and deadline >= now then purge(2 * round % waiters, 2 * round % waiters + 7) end -- all, in turn
if holder == owner then
  redis.call('DEL', K)
  value = false
end

-- callPlaces gives the turn to as many waiters as places are vacant, up to 32. It reports whether the caller is among them.
local function callPlaces()
  local taken, limit, called = 0, tonumber(string.match(ARGV[9], '^%d+')), false
  local summary = value and string.match(redis.call('GET', KEYS[5]) or '', '^[yn]*/(%S*)')
  if value and not summary then return false end
  for other, places in string.gmatch(summary or '', '(%d+)=(%d+)') do taken, limit = taken + places, math.min(limit, tonumber(other)) end
  if limit - taken < 2 then return false end
  for rank, other in ipairs(redis.call('ZRANGE', Q, 0, math.min(limit - taken, 32) - 1)) do
    local entry = entryOf(other)
    if not entry or taken + rank > entry.limit then break end
    if other == owner then called = true else notify(entry, VOTE, 0, 0) end
  end
  return called
end

local unknown, spared = deadline < now and 1 or 0, not value and ARGV[11] == '1'
local entry, got, counter, pause = advance(not value and not spared, owner)
local called = ARGV[2] == '0' and KEYS[5] and got and entry.limit > 0 and callPlaces()
if called or (got and entry.owner == owner) then
  return {got == VOTE and 1 or refusal, '', 0, ticket, digits(math.max(counter, bound)), pause, unknown}
end
if ARGV[13] == '1' then remove(owner, entryOf(owner)) end
value = value or read(K)
local left = value and redis.call('PTTL', K) or math.max((runStart or 0) - now, 0)
if not entry and not value then left = 1 end -- more dead waiters are to be dropped
local own = entry and entry.channel == ARGV[8] and entry.value or ''
return {spared and 4 or 0, string.sub(value or '', 1, 256), left, ticket, '0', 0, unknown, own}
