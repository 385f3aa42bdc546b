-- Which places an instance of a majority would give to a caller with this limit; places as in slots.lua.
-- Returns nothing itself. vacant returns a character for each slot: 'y' it may be had, 'n' it is taken, '-' the smallest
-- limit does not allow it; and that limit.
local function vacant(places, limit)
  local taken, smallest, largest = 0, tonumber(limit), tonumber(limit)
  for other, n in pairs(places.counts) do
    if n > 0 then taken, smallest, largest = taken + n, math.min(smallest, tonumber(other)), math.max(largest, tonumber(other)) end
  end
  local map, allowed = string.sub(places.map .. string.rep('y', largest), 1, largest), taken < smallest and smallest or 0
  local barred = string.gsub(string.sub(map, allowed + 1), 'y', '-')
  return {string.sub(map, 1, allowed) .. barred, smallest}
end
