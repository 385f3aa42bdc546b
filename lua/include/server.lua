-- Tells whether a script runs on the server for which it was meant; put before primary.lua, stamp.lua and the scripts that put locks back.
-- Returns nothing itself. isServer reports whether the server has this run_id.
local function isServer(id)
  local info = redis.pcall('INFO', 'server')
  return type(info) == 'string' and string.find(info, 'run_id:' .. id, 1, true) ~= nil
end
