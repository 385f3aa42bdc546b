package redlock

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

// An instance votes for a lock only if its reply, whole or cut short, says so. An unknown reply is an error.
func FuzzGrantReply(f *testing.F) {
	f.Add(int64(1), "", int64(0), uint8(1))
	f.Add(int64(0), "worker/abc", int64(9e15), uint8(3))
	f.Add(int64(-1), "17", int64(0), uint8(2))
	f.Add(int64(-2), "x", int64(0), uint8(3))
	f.Add(int64(1), "", int64(0), uint8(0))
	f.Fuzz(func(t *testing.T, code int64, text string, pttl int64, length uint8) {
		reply := []any{code, text, pttl}[:length%4]
		var r request
		r.readGrant(reply)
		if len(reply) == 0 || code < -2 || code > 2 {
			require.ErrorIs(t, r.err, errMalformed)
			return
		}
		require.NoError(t, r.err)
		require.Equal(t, code > 0, r.code == codeYes || r.code == codeHad)
		require.Equal(t, code == 0, r.code == codeTaken)
		if code == 0 && len(reply) == 3 {
			require.Equal(t, text, r.holder)
			require.Equal(t, pttl < 0, r.left < 0, "only a key without expiry has a negative TTL")
		}
	})
}

// No other line of INFO hides or replaces the version, by which a server is refused that could vote twice.
func FuzzInfo(f *testing.F) {
	f.Add("# Server\r\nrun_id:abc\r\n")
	f.Add("x_redis_version:7.2.0\nredis_version:8.0.0")
	f.Fuzz(func(t *testing.T, others string) {
		require.NotContains(t, wire.InfoField(others, "run_id"), "\n")
		require.Error(t, forgetsScripts("redis_version:6.2.6\r\n"+others))
		require.Error(t, forgetsScripts("redis_version:7.4.0\r\ndragonfly_version:1\r\n"+others))
	})
}
