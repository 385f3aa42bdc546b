package holdfast

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// together runs fn n times at the same time.
func together(n int, fn func(i int)) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { fn(i) })
	}
	wg.Wait()
}

// cycles has n goroutines take and release keys of their own.
func cycles(t *testing.T, l *Locker, n, times int) {
	t.Helper()
	together(n, func(i int) {
		for range times {
			k, err := l.Acquire(context.Background(), fmt.Sprint("k", i))
			if !assert.NoError(t, err) {
				return
			}
			if err := k.Release(); err != nil {
				t.Error(err)
				return
			}
		}
	})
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
