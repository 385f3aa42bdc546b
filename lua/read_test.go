package lua_test

import (
	"testing"
	"time"

	miniserver "github.com/alicebob/miniredis/v2/server"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/lua"
)

func TestReadOfTheLongestValue(t *testing.T) {
	longest := hugeValueCut
	extend := invocation{lua.Extend, k, []any{longest, 1500}}
	held, extended := parts{lockedBy(longest, 700)}, parts{lockedBy(longest, 1500)}
	promises{
		"needs no GET":               {given: held, refused: forbidding("GET"), call: extend, reply: replyDone, then: extended},
		"needs no GETRANGE":          {given: held, refused: forbidding("GETRANGE"), call: extend, reply: replyDone, then: extended},
		"tells it from a longer one": {given: parts{lockedBy(hugeValue, 700)}, refused: forbidding("GET"), call: extend, reply: replyOthers},
	}.check(t)
}

// Before a script says that a lock is lost, it tries a write. On some servers the key can expire just before that write,
// which then creates it.
func TestTrialWriteLeavesNoLastingKey(t *testing.T) {
	s := serverWith(t)
	s.Server().SetPreHook(func(peer *miniserver.Peer, command string, _ ...string) (replied bool) {
		if command != "PTTL" {
			return false
		}
		peer.WriteInt(0) // The key is about to expire.
		return true
	})
	require.Equal(t, replyAbsent, s.invoke(releaseBy(mine)))
	s.FastForward(time.Millisecond)
	require.Empty(t, s.Keys())
}
