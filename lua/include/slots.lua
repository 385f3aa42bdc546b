-- The places of a limit that one instance of a majority has granted; put before slot.lua. P lists them, each as
-- 'slot:limit:deadline ', in ms. Until the last one ends the lock K has the value GROUP, so that exclusive locks
-- stay out. It names no holder, and so is the same on all instances.
-- The list is sorted by deadline, and begins with a summary, 'map/limit=places,... ', whose map has 'n' for each slot that is
-- taken and 'y' for the others. So a script parses only the entries that it needs. A list that was stored without a summary
-- may be in any order.
-- Returns nothing itself. open: the places that have not ended; deadlineOf: that of a slot, or nil; save: changes one.
local GROUP = 'WithLimit/00000000-0000-0000-0000-000000000000.group'

-- entryAfter returns the text, slot, limit and deadline of the entry behind the space at a position, or nil.
local function entryAfter(list, space)
  return string.match(string.sub(list, space + 1, space + 40), '^((%d+):(%d+):(%d+) )')
end
local function summary(map, counts)
  local text = map .. '/'
  for limit, n in pairs(counts) do
    if n > 0 then text = text .. limit .. '=' .. n .. ',' end
  end
  return text .. ' '
end
local function summarize(list) -- sorts entries, and puts the summary before them
  local entries, map, counts = {}, {}, {}
  for text, slot, limit, deadline in string.gmatch(list, '((%d+):(%d+):(%d+) )') do
    entries[#entries + 1] = string.rep('0', 16 - #deadline) .. deadline .. text
    for i = #map + 1, tonumber(slot) do map[i] = 'y' end
    map[slot + 1], counts[limit] = 'n', (counts[limit] or 0) + 1
  end
  table.sort(entries)
  for i = 1, #entries do entries[i] = string.sub(entries[i], 17) end
  return summary(table.concat(map), counts) .. table.concat(entries)
end
local function count(places, slot, limit, by) -- by is 1 or -1
  local at = tonumber(slot)
  local map = places.map .. string.rep('y', math.max(at - #places.map, 0))
  places.map = string.sub(map, 1, at) .. (by > 0 and 'n' or 'y') .. string.sub(map, at + 2)
  places.counts[limit] = (places.counts[limit] or 0) + by
end
local function open(list, now)
  if not string.find(list, '^[yn/]') then list = summarize(list) end
  local slash, start = string.find(list, '/', 1, true), string.find(list, ' ', 1, true)
  local places = {list = list, map = string.sub(list, 1, slash - 1), counts = {}, start = start}
  for limit, n in string.gmatch(string.sub(list, slash, start), '(%d+)=(%d+)') do places.counts[limit] = tonumber(n) end
  while true do
    local text, slot, limit, deadline = entryAfter(list, places.start)
    if not text or tonumber(deadline) >= now then return places end
    count(places, slot, limit, -1)
    places.start = places.start + #text
  end
end
local function locate(places, slot) -- the position of the space before its entry, and that entry
  local taken = string.sub(places.map, slot + 1, slot + 1) == 'n'
  local space = taken and string.find(places.list, ' ' .. slot .. ':', places.start, true)
  if space then return space, entryAfter(places.list, space) end
end
local function deadlineOf(places, slot)
  local _, _, _, _, deadline = locate(places, slot)
  return deadline
end
local function position(places, deadline) -- of the space behind the entries that end no later
  local low, high = places.start, #places.list
  while low < high do
    local middle = math.floor((low + high) / 2)
    local _, _, _, other = entryAfter(places.list, (string.find(places.list, ' ', middle, true)))
    if other and tonumber(other) <= deadline then low = middle + 1 else high = middle end
  end
  return (string.find(places.list, ' ', low, true))
end
local function write(K, P, list, now)
  local last = string.match(string.sub(list, -24), ':(%d+) $')
  if not last then return redis.call('DEL', K, P) end
  local ms = math.max(last - now, 1)
  redis.call('SET', K, GROUP, 'PX', ms)
  redis.call('SET', P, list, 'PX', ms)
end
local function save(K, P, places, slot, limit, deadline, now) -- without a deadline the place is removed
  local list, new, at = places.list, '', places.start
  local cut, old, _, oldLimit = locate(places, slot)
  if cut then count(places, slot, oldLimit, -1) else cut, old = places.start, '' end
  if deadline then
    count(places, slot, limit, 1)
    new, at = slot .. ':' .. limit .. ':' .. string.format('%.0f', deadline) .. ' ', position(places, deadline)
  end
  local function without(from, to) -- what is between two spaces, before and behind the old entry
    return string.sub(list, from + 1, math.min(to, cut)), string.sub(list, math.max(from, cut + #old) + 1, to)
  end
  local a, b = without(places.start, at)
  local c, d = without(at, #list)
  write(K, P, summary(places.map, places.counts) .. a .. b .. new .. c .. d, now)
end
