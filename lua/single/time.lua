-- The time of the server that has a key. TIME itself names no key, so a Cluster client would ask any
-- server, also one that hangs.
-- Its one key is not read: it says which server.
-- Returns microseconds since 1970
local t = redis.call('TIME')
return t[1] * 1000000 + t[2]
