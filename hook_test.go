package holdfast

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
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
		if slices.Contains(names, cmd.Name()) {
			keys := keysIn(cmd)
			for i, key := range keys {
				keys[i] = "p:" + key.(string)
			}
		}
	}))
	return c
}

// A hook of the client may change keys, if it changes all of them.
func TestHookThatRenames(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := newTestLocker(t, renaming(t, m, "set", "eval", "evalsha"))
		plain := hold(t, memLocker(t, m), "k")
		k := hold(t, l, "k")
		got := acquiring(t.Context(), l, "k")
		time.Sleep(100 * time.Millisecond)
		require.ElementsMatch(t, []string{"k", "p:k", "p:{k}:queue", "p:{k}:waiters"}, m.Keys())
		passThrough(t, k, patience, got)
		require.NoError(t, plain.Release())
	})
}

// Else SET and scripts would let in one each.
func TestHookThatRenamesHalf(t *testing.T) {
	for _, names := range [][]string{{"set"}, {"eval", "evalsha"}} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			for range 2 {
				acquire(t.Context(), newTestLocker(t, renaming(t, m, names...)), "k").fails(t, ErrUnavailable, "WithPrefix")
				synctest.Wait()
			}
		})
	}
}

// A hook that panics or lets nothing through fails the commands
// that it was called for, and the pipeline works on.
func TestBatchHooks(t *testing.T) {
	errShut := errors.New("shut")
	for name, before := range map[string]func() error{
		"panic": func() error { panic("hook") },
		"shut":  func() error { return errShut },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				var failing atomic.Bool
				c := memClient(t, m)
				c.AddHook(redistest.Hook(func(_ []redis.Cmder, send func() error) error {
					if failing.Load() {
						return before()
					}
					return send()
				}))
				l := newTestLocker(t, c)
				warm(t, l)
				failing.Store(true)
				together(50, func(i int) {
					_, err := l.TryAcquire(context.Background(), fmt.Sprint("k", i))
					if !errors.Is(err, ErrUnavailable) || name == "shut" && !errors.Is(err, errShut) {
						t.Error(err)
					}
				})
				synctest.Wait()
				failing.Store(false)
				cycles(t, l, 50, 2)
				require.NoError(t, l.Close())
			})
		})
	}
}

// A hook that panics for one key costs the others of its batch time, not their keys.
func TestBatchPanicForOne(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var armed atomic.Bool
		c := memClient(t, m)
		c.AddHook(redistest.EachCommand(func(cmd redis.Cmder) {
			if armed.Load() && strings.Contains(fmt.Sprint(cmd.Args()...), "spoilt") {
				panic("spoilt key")
			}
		}))
		l := newTestLocker(t, c, WithTTL(time.Hour))
		bad, locks := hold(t, l, "spoilt"), held(t, l, 200)
		armed.Store(true)
		together(len(locks), func(i int) {
			if i%20 == 0 {
				_ = bad.Release()
			}
			_ = locks[i].Release()
		})
		time.Sleep(10 * time.Second)
		require.Subset(t, []string{"spoilt"}, m.Keys(), "only the spoilt key is left")
	})
}
