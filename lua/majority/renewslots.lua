-- Does for the renewals of many places of one lock what slot.lua does for one, and writes the list only once.
-- KEYS[i] the lock of each of n places; then K and P
-- The arguments of step, which is renew.lua, with the TTL in ms in ARGV[2i]; ARGV[2(n+i)-1] slot; ARGV[2(n+i)] limit
-- Returns what step does.
local n, K, P = #KEYS - 2, unpack(KEYS, #KEYS - 1)
local now, whole = time(), read(K)
if type(whole) == 'table' and not string.find(whole.err, 'WRONGTYPE', 1, true) then return whole end
local entries = {} -- by slot
for text, slot, deadline in string.gmatch(whole == GROUP and redis.call('GET', P) or '', '((%d+):%d+:(%d+) )') do
  if tonumber(deadline) >= now then entries[slot] = text end
end
for i = 1, n do
  if not entries[ARGV[2 * (n + i) - 1]] and type(read(KEYS[i])) == 'string' then redis.call('DEL', KEYS[i]) end
end
local reply, lefts, changed = step({unpack(KEYS, 1, n)}, ARGV), {}, false
for i = 1, n do lefts[i] = reply[i] == 1 and ARGV[2 * i] or reply[i] == 2 and redis.call('PTTL', KEYS[i]) end
local renewed, list = time(), {} -- read last, so that no entry ends before its lease
for i = 1, n do
  local slot, limit = ARGV[2 * (n + i) - 1], ARGV[2 * (n + i)]
  if lefts[i] then
    entries[slot], changed = slot .. ':' .. limit .. ':' .. string.format('%.0f', renewed + lefts[i]) .. ' ', true
  elseif reply[i] == 0 and entries[slot] then
    entries[slot], changed = nil, true
  end
end
for _, text in pairs(entries) do list[#list + 1] = text end
if changed then write(K, P, summarize(table.concat(list)), now) end
return reply
