-- Takes several locks if all are free, and else none. A repetition finds them its own, and changes nothing.
-- KEYS[i] lock; for fenced locks KEYS[n+i] its fence counter
-- ARGV[1] TTL in ms; ARGV[2] 1 the counters expire, see token.lua; ARGV[2+i] owner value
-- Returns the tokens, '0' without counters; {} if one is somebody else's, or a repetition finds only some: those stay
--         the caller's; an error, and then nothing was taken.
local n, tokens = #ARGV - 2, {}
for i = 1, n do
  if redis.call('EXISTS', KEYS[i]) == 1 then
    if read(KEYS[i]) ~= ARGV[2 + i] then return {} end
    others(KEYS[i])
    tokens[#tokens + 1] = KEYS[n + i] and read(KEYS[n + i]) or '0'
  end
end
if #tokens > 0 then return #tokens == n and tokens or {} end
for i = 1, n do
  local token, err = '0'
  if KEYS[n + i] then token, err = nextToken(KEYS[n + i], ARGV[2] == '1') end
  if not token then return {err = err} end
  tokens[i] = token
end
for i = 1, n do redis.call('SET', KEYS[i], ARGV[2 + i], 'PX', ARGV[1]) end
return tokens
