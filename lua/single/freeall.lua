-- Releases several locks. It leaves to release.lua those that are not the owner's or have waiters,
-- and so does no harm on a server that a proxy has chosen for another key.
-- KEYS[2i-1] lock; KEYS[2i] its queue
-- ARGV[2i-1] its owner value; ARGV[2i], unless '': the lock stays for so many ms, as in release.lua
-- Returns for each: 1 deleted, or left for that time; 2 release.lua must do it.
local out = {}
for i = 1, #KEYS / 2 do
  local owner, keep = ARGV[2 * i - 1], ARGV[2 * i]
  local done = read(KEYS[2 * i - 1]) == owner and redis.pcall('EXISTS', KEYS[2 * i]) == 0
  if keep == '' then
    done = done and redis.pcall('DEL', KEYS[2 * i - 1]) == 1
  else -- After a write, a full server lets a script go on.
    done = done and redis.pcall('PEXPIRE', KEYS[2 * i - 1], keep) == 1
    done = done and not redis.pcall('SET', KEYS[2 * i - 1], owner .. '.kept', 'PX', keep).err
  end
  out[i] = done and 1 or 2
end
return out
