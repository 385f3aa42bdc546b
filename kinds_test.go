package holdfast

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/lua"
)

// What all foundations do for limits and readers is in holdfasttest.TestStore.

func TestKindsThatMakeNoSense(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		for i, opts := range [][]Option{
			{WithLimit(0)}, {WithLimit(maxLimit + 1)}, {WithLimit(2), Shared()}, {WithPlaces(1)}, {WithLimit(2), WithPlaces(3)},
			{Shared(), WithFencing(&counting{})}, {EachTick(time.Minute)},
		} {
			_, err := l.Acquire(t.Context(), "k", opts...)
			require.ErrorIs(t, err, ErrInvalid, i)
		}
		place := hold(t, l, "k", WithLimit(2))
		require.ErrorIs(t, place.Share(t.Context()), ErrInvalid)
		require.ErrorIs(t, place.Detach(), ErrInvalid)
		acquire(t.Context(), untouchedLocker(t), "k", Shared()).fails(t, ErrInvalid, "Shared: this store does not have that")
	})
}

// One command takes a place and one gives it back, and that hands it to the first waiter.
func TestPlaceCostsTwoCommands(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l, other := newTestLocker(t, n.client(t), WithLimit(maxLimit)), newTestLocker(t, n.client(t), WithLimit(maxLimit))
		require.NoError(t, hold(t, l, "k").Release())
		hold(t, l, "k", WithPlaces(maxLimit-1))
		require.Equal(t, 2, n.costs(func() { require.NoError(t, hold(t, l, "k").Release()) })["evalsha"])
		for _, waiter := range []*Locker{l, other} {
			k := hold(t, l, "k")
			got := acquiring(t.Context(), waiter, "k")
			time.Sleep(50 * time.Millisecond)
			require.Equal(t, 1, n.costs(func() { require.NoError(t, k.Release()); k = granted(t, got, slack) })["evalsha"])
			require.Equal(t, maxLimit-1, k.Slot())
			require.NoError(t, k.Release())
		}
	})
}

// Readers that stand together are let in together, and nobody passes anybody.
func TestReadersAndWritersInOrder(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		holders := []*Lock{hold(t, memLocker(t, m), "k")}
		var waiting []<-chan outcome
		for _, opt := range []Option{Shared(), Shared(), quiet(), Shared(), WithLimit(2), WithLimit(2), WithLimit(2)} {
			waiting = append(waiting, acquiring(t.Context(), memLocker(t, m), "k", opt))
			time.Sleep(10 * time.Millisecond)
		}
		for _, together := range []int{2, 1, 1, 2, 1, 0} {
			time.Sleep(defaultTTL + time.Second)
			for _, later := range waiting {
				require.Empty(t, later)
			}
			for ; len(holders) > 0; holders = holders[1:] {
				require.NoError(t, holders[0].Release())
			}
			for ; together > 0; together, waiting = together-1, waiting[1:] {
				holders = append(holders, granted(t, waiting[0], slack))
			}
		}
		require.Empty(t, m.Keys())
	})
}

func TestReaderBehindAWriterThatGivesUp(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		hold(t, l, "k", Shared())
		writer := acquiring(t.Context(), l, "k", WithWait(time.Second))
		time.Sleep(10 * time.Millisecond)
		reader := acquiring(t.Context(), l, "k", Shared())
		require.ErrorIs(t, (<-writer).err, ErrNotAcquired)
		granted(t, reader, slack)
	})
}

func TestReadersOneAfterTheOtherShareAClaim(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithFencing())
		first := hold(t, l, "k", Shared())
		require.NoError(t, first.Release())
		time.Sleep(time.Minute)
		requireClaim(t, hold(t, l, "k", Shared()).Context(), first.Claim())
	})
}

func TestLimitPerMinute(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, start := memLocker(t, m, WithLimit(3), WithMinHold(time.Minute)), time.Now()
		for i := range 7 {
			require.NoError(t, hold(t, l, "k").Release())
			require.InDelta(t, time.Duration(i/3)*time.Minute, time.Since(start), float64(slack))
		}
	})
}

func TestInspectAndBreakAPlace(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, operator := memLocker(t, m, WithLimit(3)), memLocker(t, m)
		long := hold(t, l, "k", WithHolder("long"), WithTTL(time.Hour), WithPlaces(2), WithLabels(map[string]string{"a": "b"}))
		short := hold(t, l, "k", WithHolder("short"))
		got := acquiring(t.Context(), l, "k")
		time.Sleep(time.Second)
		for _, asker := range []*Locker{l, operator} {
			tryAcquire(t.Context(), asker, "k").fails(t, ErrNotAcquired, `held by "short"`)
		}
		info := infoOf(t, operator, "k")
		require.Equal(t, short.Owner(), info.Owner)
		require.Equal(t, []int{0, 1}, info.Holders[1].Slots)
		require.Equal(t, "b", info.Holders[1].Labels["a"])
		require.Equal(t, Kind{Limit: 3, Places: 1}, info.Waiters[0].Kind)
		requireFrees(t, 1, operator.BreakHolder, "long")
		granted(t, got, slack)
		ends(long)
		lostBecause(t, long, LostBroken)
		require.NoError(t, short.Err())
	})
}

// A renewal that was sent for the exclusive lock may run after Share, and a reply to that may be lost.
func TestShareAmongFaults(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		lost := false
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			err := delayScript(lua.Renew, time.Second)(ctx, cmd, next)
			if runs(cmd, lua.Enter) && err == nil && !lost {
				lost, err = true, errDead
			}
			return err
		})
		k := hold(t, l, "k")
		time.Sleep(defaultTTL/3 + time.Millisecond)
		require.NoError(t, k.Share(t.Context()))
		staysHeld(t, time.Minute, k)
		require.NoError(t, k.Release())
		require.Empty(t, m.Keys())
	})
}

func TestNestedKinds(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		reader := hold(t, l, "r", Shared())
		acquire(reader.Context(), l, "r", Reentrant()).fails(t, ErrDeadlock) // a reader that asks to write
		acquiring(t.Context(), l, "r")
		time.Sleep(time.Second)
		again, err := l.Acquire(reader.Context(), "r", Shared())
		require.NoError(t, errors.Join(err, again.Release()), "it does not wait behind the writer")

		second := holdIn(t, hold(t, l, "p", WithLimit(2)).Context(), l, "p", WithLimit(2))
		acquire(second.Context(), l, "p", WithLimit(2)).fails(t, ErrDeadlock) // it has all places itself
	})
}

// A wait for a place is a deadlock only when every holder is stuck; a writer's when one reader is.
func TestDeadlocksOfKinds(t *testing.T) {
	for _, c := range []struct {
		held, wanted Option
		stuck        int // holders that make a deadlock
	}{{WithLimit(2), WithLimit(2), 2}, {Shared(), quiet(), 1}} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			l := memLocker(t, m)
			holders := []*Lock{hold(t, l, "many", c.held), hold(t, l, "many", c.held)}
			time.Sleep(time.Millisecond)
			youngest := acquiring(hold(t, l, "one").Context(), l, "many", c.wanted)
			var others []<-chan outcome
			for i, k := range holders[:c.stuck] {
				time.Sleep(10 * time.Second)
				require.Empty(t, youngest)
				others = append(others, acquiring(k.Context(), l, "one"))
				time.Sleep(100 * time.Millisecond)
				require.Equal(t, i+1 == c.stuck, len(deadlocksOf(t, l)) == 1)
			}
			require.ErrorIs(t, (<-youngest).err, ErrDeadlock)
			time.Sleep(10 * time.Second)
			for _, other := range others {
				require.Empty(t, other, "one yields")
			}
		})
	}
}
