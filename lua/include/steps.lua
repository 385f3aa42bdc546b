-- Bounds what one script does for others; put before queue.lua and group.lua. A script drops at most STEP dead waiters
-- and expired holders, and is then unfinished. If it has not yet done its own job it replies AGAIN, and the caller
-- sends it once more. If it has, AGAIN ends its reply, and the caller goes on by leave.lua.
-- Returns nothing itself. mayDrop reports whether the script may drop one more.
local STEP, AGAIN = 50, 'again'
local dropped, unfinished = 0, false
local function mayDrop()
  dropped = dropped + 1
  unfinished = dropped > STEP
  return not unfinished
end
