package tests

import (
	"context"
	"errors"
	"os"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/store/memory"
)

// onRedisAndInMemory runs fn in virtual time, on one Redis and on both stores in memory: a service must be
// able to test, and to run without Redis, what it ships.
func onRedisAndInMemory(t *testing.T, fn func(t *testing.T, l *Locker)) {
	production := []Option{quiet(), WithPrefix("lock:"), WithHolder("web-1"), WithFencing(), WithInspect()}
	t.Run("redis", func(t *testing.T) {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) { fn(t, memLocker(t, m, production...)) })
	})
	production = append(production, WithReplicas(1, time.Second),
		RequireGuarantees(Guarantees{Tokens: TokensClockFloor, Failover: KeptIfAcknowledged}))
	t.Run("memory", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l, err := memory.New(production...)
			require.NoError(t, err)
			defer l.Close()
			fn(t, l)
		})
	})
	t.Run("holdfasttest", func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			l, _ := holdfasttest.New(production...)
			defer l.Close()
			fn(t, l)
		})
	})
}

func TestMemoryInspectsAndBreaks(t *testing.T) {
	onRedisAndInMemory(t, func(t *testing.T, l *Locker) {
		ctx, labels := t.Context(), map[string]string{"request": "17"}
		k, outer := hold(t, l, "order/1", WithLabels(labels)), hold(t, l, "outer")
		var next *Lock
		var wg sync.WaitGroup
		wg.Go(func() { next, _ = l.Acquire(outer.Context(), "order/1") })
		time.Sleep(2 * time.Second)

		info := infoOf(t, l, "order/1")
		require.Equal(t, []string{"order/1", k.Owner(), "web-1"}, []string{info.Key, info.Owner, info.Holder})
		require.Equal(t, k.Token(), info.Token)
		require.Equal(t, labels, info.Labels)
		require.Equal(t, os.Getpid(), info.PID)
		require.Equal(t, 2*time.Second, time.Since(info.Since))
		require.Len(t, info.Waiters, 1)
		require.Equal(t, []string{"outer"}, info.Waiters[0].Holds)
		var listed []string
		for info, err := range l.List(ctx, "ord*") {
			require.NoError(t, err)
			listed = append(listed, info.Key)
		}
		require.Equal(t, []string{"order/1"}, listed)

		require.ErrorIs(t, l.Break(ctx, "order/1", info.Waiters[0].Owner), ErrNotHeld)
		require.ErrorIs(t, l.Break(ctx, "order/1", "web-2/other"), ErrNotHeld)
		require.NoError(t, l.Break(ctx, "order/1", k.Owner()))
		<-k.Context().Done()
		var lost *LostError
		require.ErrorAs(t, k.Release(), &lost)
		require.Equal(t, LossBroken, lost.Kind())
		wg.Wait()
		require.Greater(t, next.Token(), k.Token())
		require.NoError(t, errors.Join(next.Release(), outer.Release()))
	})
}

func TestMemoryEndsDeadlocksWithoutQueue(t *testing.T) {
	onRedisAndInMemory(t, func(t *testing.T, l *Locker) {
		keys, errs := []string{"a", "b"}, make([]error, 2)
		together(2, func(i int) {
			errs[i] = l.Do(t.Context(), keys[i], func(ctx context.Context) error {
				time.Sleep(time.Second)
				return l.Do(ctx, keys[1-i], noWork, WithoutQueue(), WithWait(time.Minute))
			})
		})
		require.ErrorIs(t, errors.Join(errs...), ErrDeadlock)
		require.Contains(t, errs, nil)
	})
}

func TestMemoryEndsDeadlocks(t *testing.T) {
	for want, option := range map[error]Option{ErrDeadlock: WithDeadlockAfter(3 * time.Second), ErrLost: WithDeadlockBreak()} {
		t.Run(want.Error(), func(t *testing.T) {
			onRedisAndInMemory(t, func(t *testing.T, l *Locker) {
				keys, errs := []string{"a", "b"}, make([]error, 2)
				var wg sync.WaitGroup
				for i := range keys {
					wg.Go(func() {
						errs[i] = l.Do(t.Context(), keys[i], func(ctx context.Context) error {
							time.Sleep(100 * time.Millisecond)
							return l.Do(ctx, keys[1-i], noWork, option)
						})
					})
				}
				time.Sleep(500 * time.Millisecond)
				cycles, err := l.Deadlocks(t.Context())
				require.NoError(t, err)
				require.Len(t, cycles, 1)
				wg.Wait()
				require.ErrorIs(t, errors.Join(errs...), want)
				require.Contains(t, errs, nil, "one of the two goes on")
			})
		})
	}
}

func TestBracesMeanNothingInMemory(t *testing.T) {
	l, err := memory.New()
	require.NoError(t, err)
	defer l.Close()
	for _, opt := range []Option{Shared(), WithLimit(2), WithFencing()} {
		require.NoError(t, l.Do(t.Context(), "a}b", noWork, opt))
	}
}
