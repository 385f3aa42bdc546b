-- Publishes a message on one instance of a majority, if the user may.
-- ARGV[1] channel; ARGV[2] message
-- Returns {'', ''}.
redis.pcall('PUBLISH', ARGV[1], ARGV[2])
return {'', ''}
