-- The place of a waiter; put before the scripts that write one. Q sorted set of the owners that wait, by ticket;
-- W hash of owner to entry: 'call deadline lease fencing=ttl:holds verb channel', times in ms. lease is the short lease
-- of a hand-over; '=ttl', which may be absent, is the full one. All releases share this format: they ignore what
-- follows the digit of fencing if they do not know it, and drop a waiter whose entry they cannot read.
-- Returns nothing itself. time: the server's, in ms; entry: the text; append: puts owner behind last, the end of Q,
-- and returns its ticket.
local function time()
  local t = redis.call('TIME')
  return t[1] * 1000 + math.floor(t[2] / 1000)
end
local function entry(n, deadline, rest)
  return n .. ' ' .. string.format('%.0f', deadline) .. ' ' .. rest -- %s would end at a NUL
end
local function append(Q, owner, last, now)
  local ticket = math.max((last[2] or 0) + 1, now) -- so that it tells since when
  redis.call('ZADD', Q, ticket, owner)
  return ticket
end
