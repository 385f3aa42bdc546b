-- Draws a fencing token; put before acquire.lua and queue.lua. F fence counter. The token is above the counter and
-- no lower than the server's clock in us, so it does not go back when the counter is lost. With expires the counter
-- goes 604800000 ms after the last token; else it stays, because fencing.Counter counts on from it.
-- Returns nothing itself. nextToken returns the token, or nil and an error's text.
local function nextToken(F, expires)
  local n = redis.pcall('INCR', F)
  if type(n) == 'table' then return nil, n.err end
  local t = redis.call('TIME')
  local token = t[1] .. string.format('%06d', t[2])
  if n >= tonumber(token) then token = redis.call('GET', F) end -- a number would lose what is above 2^53
  local set = expires and redis.pcall('SET', F, token, 'PX', '604800000') or redis.pcall('SET', F, token)
  if set.err then return nil, set.err end
  return token
end
