package holdfast

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// renaming returns a client with a hook that puts "p:" before the keys of these commands.
func renaming(t *testing.T, m *miniredis.Miniredis, names ...string) *redis.Client {
	c := memClient(t, m)
	c.AddHook(redistest.EachCommand(func(cmd redis.Cmder) {
		args := cmd.Args()
		first, n := 1, 1
		if strings.HasPrefix(cmd.Name(), "eval") {
			first, n = 3, args[2].(int)
		}
		for i := first; slices.Contains(names, cmd.Name()) && i < first+n; i++ {
			args[i] = "p:" + args[i].(string)
		}
	}))
	return c
}

// A hook of the client may change keys, if it changes all of them.
func TestHookThatRenames(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := newTestLocker(t, renaming(t, m, "set", "eval", "evalsha"))
		plain := mustAcquire(t, memLocker(t, m), "k")
		k := mustAcquire(t, l, "k")
		got := acquiring(t.Context(), l, "k")
		time.Sleep(100 * time.Millisecond)
		require.ElementsMatch(t, []string{"k", "p:k", "p:{k}:queue", "p:{k}:waiters"}, m.Keys())
		require.NoError(t, k.Release())
		require.NoError(t, granted(t, got, patience).Release())
		require.NoError(t, plain.Release())
	})
}

// Else SET and scripts would let in one each.
func TestHookThatRenamesHalf(t *testing.T) {
	for _, names := range [][]string{{"set"}, {"eval", "evalsha"}} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			for range 2 {
				_, err := newTestLocker(t, renaming(t, m, names...)).Acquire(t.Context(), "k")
				require.ErrorIs(t, err, ErrUnavailable)
				require.ErrorContains(t, err, "WithPrefix")
				synctest.Wait()
			}
		})
	}
}
