package holdfast

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/lua"
	"github.com/holdfast-go/holdfast/store/clock"
)

// Nobody releases, so nobody tells the waiter: it must look when the dead holder's lease ends.
func TestWaiterBehindADeadMember(t *testing.T) {
	for _, c := range []struct{ held, wanted Option }{{Shared(), quiet()}, {WithLimit(2), WithLimit(2)}} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			l, client := memLocker(t, m), memClient(t, m)
			alive := hold(t, l, "k", c.held, WithTTL(time.Hour))
			hold(t, newTestLocker(t, client), "k", c.held, WithTTL(5*time.Second))
			end := time.Now().Add(5 * time.Second)
			require.NoError(t, client.Close())
			got := acquiring(t.Context(), l, "k", c.wanted)
			if time.Sleep(time.Second); alive.Slots() == nil {
				require.NoError(t, alive.Release())
			}
			granted(t, got, time.Minute)
			require.WithinRange(t, time.Now(), end, end.Add(slack))
		})
	}
}

// The first waiter of a process need not be its first at the server.
func TestExpiredPlaceBeforeAWriterOfTheSameProcess(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		other := memLocker(t, m, WithLimit(2))
		hold(t, other, "k")
		hold(t, other, "k", WithTTL(5*time.Second), WithoutRenewal())
		l := memLocker(t, m)
		acquiring(t.Context(), l, "k")
		time.Sleep(slack)
		got := acquiring(t.Context(), l, "k", WithLimit(2))
		time.Sleep(slack)
		c := memClient(t, m)
		writer, _, _ := entryOf(t, c, "k")
		require.NoError(t, c.ZIncrBy(t.Context(), "{k}:queue", 1000, writer).Err()) // as if its call had come later
		granted(t, got, 5*time.Second)
	})
}

// Every other reply is lost, those to renewals too: no place is lost by that, taken twice, or left.
func TestPlacesOverBrokenConnections(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var calls atomic.Int32
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			err := next(ctx, cmd)
			if err == nil && runs(cmd, lua.Enter, lua.Prolong, lua.Leave) && calls.Add(1)%2 == 1 {
				return errDead
			}
			return err
		}, WithLimit(2), WithWait(time.Second))
		locks := []*Lock{hold(t, l, "k"), hold(t, l, "k")}
		time.Sleep(2 * defaultTTL)
		for slot, k := range locks {
			require.NoError(t, k.Err())
			require.Equal(t, slot, k.Slot())
			require.NoError(t, k.Release())
		}
		require.Empty(t, m.Keys())
	})
}

func TestWaitingWriterStaysOutAfterShare(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		k := hold(t, memLocker(t, m), "k", WithTTL(time.Second))
		writer := acquiring(t.Context(), memLocker(t, m), "k")
		time.Sleep(slack)
		require.NoError(t, k.Share(t.Context()))
		time.Sleep(3 * time.Second)
		require.Empty(t, writer)
		handOver(t, k, writer, slack)
	})
}

// A Share that has passed its checks must not overtake the release of the exclusive lock.
func TestShareDuringRelease(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := intercepted(t, m, delayScript(lua.Release, time.Second))
		k := hold(t, l, "k")
		time.AfterFunc(time.Millisecond, func() { _ = l.tryShare(t.Context(), k) })
		require.NoError(t, k.Release())
		require.Empty(t, m.Keys())
	})
}

// Channels know nothing of databases, nor of hooks that rename keys.
func TestLeaderOfAnotherDatabase(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		leads, dying := make(chan int, 3), memClient(t, m)
		for i, c := range []*redis.Client{memClient(t, m, func(o *redis.Options) { o.DB = 1 }), dying, memClient(t, m)} {
			campaign(t, newTestLocker(t, c, WithTTL(4*time.Second)), i, leads)
			time.Sleep(time.Second)
		}
		require.Len(t, leads, 2)
		require.NoError(t, dying.Close())
		time.Sleep(4*time.Second + slack)
		require.Len(t, leads, 3)
	})
}

func TestWaitBoundsAcquireAllOfFreeKeys(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := intercepted(t, m, delayScript(lua.Enter, 90*time.Millisecond))
		keys, start := make([]string, 40), time.Now()
		for i := range keys {
			keys[i] = fmt.Sprint(i)
		}
		_, err := l.AcquireAll(t.Context(), keys, Shared(), WithWait(time.Second))
		require.ErrorIs(t, err, ErrUnavailable)
		require.Less(t, time.Since(start), time.Second+2*briefAttempt)
		require.Empty(t, m.Keys())
	})
}

// The functions of Lead, Do and DoAll have only their context to ask.
func TestContextOfAProcessThatWasStopped(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		all, err := l.AcquireAll(t.Context(), []string{"a", "b"})
		require.NoError(t, err)
		one := hold(t, l, "k")
		for k, ctx := range map[*Lock]context.Context{one: one.Context(), all.Lock("a"): all.Context()} {
			synctest.Wait()
			k.until.Store(int64(clock.Now())) // the watchdog does not know yet
			require.ErrorIs(t, ctx.Err(), context.Canceled)
			require.ErrorIs(t, context.Cause(ctx), ErrLost)
		}
	})
}
