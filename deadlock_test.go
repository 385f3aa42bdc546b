package holdfast

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const deadlockAfter = 500 * time.Millisecond

// nested is what came of an Acquire by a flow that holds a lock.
type nested struct {
	flow int
	outcome
}

// waitInCycle lets n flows, each on a Locker of its own, hold one lock each, and wait for that of
// the next, one after the other.
func waitInCycle(t *testing.T, client func() redis.UniversalClient, n int, pause time.Duration, opts ...Option) (held []*Lock, got chan nested) {
	t.Helper()
	got = make(chan nested, n)
	lockers := make([]*Locker, n)
	for i := range n {
		all := append([]Option{WithHolder(fmt.Sprint("flow-", i)), WithDeadlockAfter(deadlockAfter)}, opts...)
		lockers[i] = newTestLocker(t, client(), all...)
		held = append(held, hold(t, lockers[i], fmt.Sprint("k", i)))
		time.Sleep(pause)
	}
	for i := range n {
		go func() { // ends with its Acquire
			got <- nested{i, acquire(held[i].Context(), lockers[i], fmt.Sprint("k", (i+1)%n))}
		}()
		time.Sleep(pause)
	}
	return held, got
}

func clientsOf(t *testing.T, m *miniredis.Miniredis) func() redis.UniversalClient {
	return func() redis.UniversalClient { return memClient(t, m) }
}

// requireNoWaits checks that no wait has left a record.
func requireNoWaits(t *testing.T, m *miniredis.Miniredis) {
	t.Helper()
	for _, key := range m.Keys() {
		require.NotContains(t, key, ":waits")
	}
}

// Of flows that wait for each other the youngest is told, with the whole cycle,
// within twice the limit; when it has released what it holds the others go on, one after the
// other.
func TestDeadlock(t *testing.T) {
	for _, n := range []int{2, 3, 50} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			held, got := waitInCycle(t, clientsOf(t, m), n, 7*time.Millisecond)
			victim := <-got
			require.Equal(t, n-1, victim.flow, "the youngest")
			require.Less(t, victim.took, 2*deadlockAfter)
			requireError(t, victim.err, ErrDeadlock)
			dead := errorAs[*DeadlockError](t, victim.err)
			require.Equal(t, "k0", dead.Key)
			require.Len(t, dead.Cycle, n)
			for i, w := range dead.Cycle {
				flow := (i + n - 1) % n
				require.Equal(t, fmt.Sprint("flow-", flow), w.Holder)
				require.Equal(t, fmt.Sprint("k", flow), w.Key)
				require.Equal(t, fmt.Sprint("k", (flow+1)%n), w.WaitsFor)
				require.False(t, w.Since.IsZero() || w.Waits.Before(w.Since))
			}
			require.ErrorContains(t, dead, `"flow-0" holds "k0" and waits for "k1" since `)
			for i := n - 1; i > 0; i-- { // the one before gets the lock, and then the one before that
				releaseHeld(t, held[i])
				next := <-got
				require.Equal(t, i-1, next.flow)
				require.NoError(t, next.err)
				require.NoError(t, next.k.Release())
			}
			require.NoError(t, held[0].Release())
			time.Sleep(time.Minute)
			requireNoWaits(t, m)
		})
	}
}

// All begin to wait at the same moment: one of them yields, no more.
func TestDeadlockAtOnce(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		held, got := waitInCycle(t, clientsOf(t, m), 5, 0)
		victim := <-got
		require.ErrorIs(t, victim.err, ErrDeadlock)
		require.LessOrEqual(t, victim.took, 2*deadlockAfter+time.Second/10)
		time.Sleep(10 * deadlockAfter)
		require.Empty(t, got)
		for range 4 {
			require.NoError(t, held[victim.flow].Release())
			victim = <-got
			require.NoError(t, victim.err)
			require.NoError(t, victim.k.Release())
		}
		require.NoError(t, held[victim.flow].Release())
	})
}

// With WithDeadlockBreak the lock that was taken first is taken away, its holder hears of it
// at once, and the others go on.
func TestDeadlockBreak(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		held, got := waitInCycle(t, clientsOf(t, m), 3, 10*time.Millisecond, WithDeadlockBreak(), WithFencing())
		start := time.Now()
		<-held[0].Context().Done()
		require.Less(t, time.Since(start), 2*deadlockAfter)
		lostBecause(t, held[0], LostBroken)
		require.ErrorIs(t, held[0].Release(), ErrLost)
		results := map[int]nested{}
		for range 2 {
			r := <-got
			results[r.flow] = r
		}
		require.ErrorIs(t, results[0].err, ErrLost, "its context has ended")
		require.NoError(t, results[2].err)
		require.Greater(t, results[2].k.Token(), held[0].Token())
		require.NoError(t, held[1].Err())
		require.NoError(t, results[2].k.Release())
		require.NoError(t, held[2].Release())
		r := <-got
		require.NoError(t, r.err)
		require.NoError(t, r.k.Release())
		require.NoError(t, held[1].Release())
		time.Sleep(time.Minute)
		requireNoWaits(t, m)
	})
}

// A flow that cannot take back its record goes on with its lock. A waiter for that is not told of a
// deadlock.
func TestNoDeadlockWithAnOldRecord(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		a, b := memLocker(t, m, WithDeadlockAfter(deadlockAfter)), memLocker(t, m, WithDeadlockAfter(deadlockAfter))
		ka, kb := hold(t, a, "a"), hold(t, b, "b")
		got := acquiring(ka.Context(), a, "b", WithWait(3*deadlockAfter))
		time.Sleep(2 * deadlockAfter)
		old, err := memClient(t, m).HGetAll(t.Context(), "{a}:waits").Result()
		require.NoError(t, err)
		require.Len(t, old, 1)
		require.ErrorIs(t, (<-got).err, ErrNotAcquired)
		require.NoError(t, memClient(t, m).HSet(t.Context(), "{a}:waits", old).Err())
		acquire(kb.Context(), b, "a", WithWait(10*deadlockAfter)).fails(t, ErrNotAcquired)
		require.NoError(t, errors.Join(ka.Release(), kb.Release()))
		m.Del("{a}:waits")
	})
}

// A chain without a cycle is none, however long it lasts, and what is waited for by one who
// holds nothing writes nothing.
func TestNoDeadlock(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		const n = 6
		end := hold(t, memLocker(t, m), fmt.Sprint("k", n))
		got := make(chan error, n)
		var lockers []*Locker
		var held []*Lock
		for i := range n {
			lockers = append(lockers, memLocker(t, m, WithDeadlockAfter(deadlockAfter)))
			held = append(held, hold(t, lockers[i], fmt.Sprint("k", i)))
		}
		for i, k := range held {
			go func() { // ends with its locks
				err := lockers[i].Do(k.Context(), fmt.Sprint("k", i+1), noWork)
				got <- errors.Join(err, k.Release())
			}()
		}
		time.Sleep(20 * deadlockAfter)
		require.Empty(t, got)
		require.True(t, m.Exists("{k0}:waits"))
		require.False(t, m.Exists("{k6}:waits"), "its holder does not wait")
		require.NoError(t, end.Release())
		for range n {
			require.NoError(t, <-got)
		}
		time.Sleep(time.Minute)
		require.Empty(t, m.Keys())
	})
}

// Two cycles share a lock: one flow of each yields, or one for both.
func TestDeadlocksThatShareALock(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var flows sync.WaitGroup
		var dead atomic.Int32
		lockers, held := map[string]*Locker{}, map[string]*Lock{}
		for _, key := range []string{"shared", "b", "c"} {
			lockers[key] = memLocker(t, m, WithDeadlockAfter(deadlockAfter))
			held[key] = hold(t, lockers[key], key)
		}
		waitsFor := map[string][]string{"shared": {"b", "c"}, "b": {"shared"}, "c": {"shared"}}
		for _, key := range []string{"shared", "b", "c"} {
			flows.Go(func() { // ends with its locks
				defer held[key].Release()
				together(len(waitsFor[key]), func(i int) {
					if err := lockers[key].Do(held[key].Context(), waitsFor[key][i], noWork); err != nil {
						assert.ErrorIs(t, err, ErrDeadlock)
						dead.Add(1)
					}
				})
			})
			time.Sleep(10 * time.Millisecond)
		}
		flows.Wait()
		requireBetween(t, dead.Load(), 1, 2)
		time.Sleep(time.Minute)
		require.Empty(t, m.Keys())
	})
}

// A member of a cycle whose wait ends by itself dissolves it, also at the moment at which it is
// looked at: a flow that yields then was stuck until that moment, and nobody else yields.
func TestDeadlockThatDissolves(t *testing.T) {
	for ms := 400; ms < 700; ms += 25 {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			wait := time.Duration(ms) * time.Millisecond
			a := memLocker(t, m, WithDeadlockAfter(deadlockAfter))
			b := memLocker(t, m, WithDeadlockAfter(deadlockAfter), WithWait(wait))
			ka, kb := hold(t, a, "a"), hold(t, b, "b")
			got := inBackground(func() error { return a.Do(ka.Context(), "b", noWork) })
			k, err := b.Acquire(kb.Context(), "a")
			require.Error(t, err)
			require.Nil(t, k)
			require.NoError(t, kb.Release())
			if err := <-got; err != nil {
				require.ErrorIs(t, err, ErrDeadlock)
				require.GreaterOrEqual(t, wait, deadlockAfter)
			}
			require.NoError(t, ka.Release())
		})
	}
}

// Without limits, or with one below the least, it says so or does nothing.
func TestDeadlockOptions(t *testing.T) {
	for _, d := range []time.Duration{0, -1, leastDeadlockAfter - 1, maxTTL + 1} {
		_, err := NewWithStore(&fakeStore{}, WithDeadlockAfter(d))
		require.ErrorIs(t, err, ErrInvalid, d)
	}
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		held, got := waitInCycle(t, clientsOf(t, m), 2, time.Millisecond, WithDeadlockAfter(Unlimited), WithWait(time.Minute))
		time.Sleep(50 * time.Second)
		requireNoWaits(t, m)
		for range held {
			require.ErrorIs(t, (<-got).err, ErrNotAcquired)
		}
	})
}

// Many flows take locks in any order: whenever one is told of a deadlock the cycle is one that
// stands, all are served in the end, and nothing is left.
func TestDeadlockRandom(t *testing.T) {
	for range rounds(50) {
		seed := rand.Uint64()
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			random := rand.New(rand.NewPCG(seed, 2))
			var wg sync.WaitGroup
			for i := range 6 {
				l := memLocker(t, m, WithHolder(fmt.Sprint("flow-", i)), WithDeadlockAfter(50*time.Millisecond))
				order := random.Perm(5)
				pauses := random.Perm(40)
				wg.Go(func() { // ends when it has had all its locks
					for {
						err := take(t.Context(), l, order[:3], pauses)
						if err == nil {
							return
						}
						require.ErrorIs(t, err, ErrDeadlock, "seed %d", seed)
						requireClosed(t, errorAs[*DeadlockError](t, err).Cycle)
					}
				})
			}
			wg.Wait()
			time.Sleep(time.Minute)
			require.Empty(t, m.Keys())
		})
	}
}

// take takes locks one inside the other.
func take(ctx context.Context, l *Locker, keys, pauses []int) error {
	if len(keys) == 0 {
		return nil
	}
	return l.Do(ctx, fmt.Sprint("k", keys[0]), func(ctx context.Context) error {
		time.Sleep(time.Duration(pauses[0]) * time.Millisecond)
		return take(ctx, l, keys[1:], pauses[1:])
	})
}

// requireClosed checks that a cycle is closed.
func requireClosed(t *testing.T, cycle []DeadlockWait) {
	require.Greater(t, len(cycle), 1)
	for i, w := range cycle {
		require.Equal(t, cycle[(i+1)%len(cycle)].Key, w.WaitsFor, cycle)
	}
}

// A wait that ends because the flow has lost, or released, what it held leaves no record beside that.
func TestDeadlockRecordGoesWithItsLock(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		a, b := hold(t, l, "a"), hold(t, l, "b")
		done := acquiring(a.Context(), l, "b") // ends with the lock that it stands on
		time.Sleep(defaultDeadlockAfter + defaultDeadlockAfter/2)
		require.True(t, m.Exists("{a}:waits"))
		require.NoError(t, a.Release())
		require.ErrorIs(t, (<-done).err, ErrReleased)
		time.Sleep(time.Second)
		require.False(t, m.Exists("{a}:waits"))
		require.NoError(t, b.Release())
	})
}
