package redlock

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// What others have on a minority is neither overwritten nor deleted, by renewals, healing,
// Extend or release, whether it was there before or came during the hold.
func TestOthersOnMinority(t *testing.T) {
	t.Parallel()
	virtual(t, 5, func(t *testing.T, x *fleet) {
		for _, opts := range [][]holdfast.Option{nil, {holdfast.WithFencing()}} {
			l := x.locker(lasting(opts...)...)
			theirs := func(i int) {
				require.NoError(t, x.servers[i].Admin().Set(t.Context(), "k", "x/1", time.Minute).Err())
			}
			theirs(0)
			k := acquire(t, l, "k")
			redistest.Eventually(t, patience, "four have it", func() bool { return len(x.having("k", k.Owner())) == 4 })
			theirs(1)
			renewed(t, 5, k)
			require.NoError(t, k.Extend(t.Context(), 20*time.Second))
			renewed(t, 2, k)
			require.NoError(t, k.Release())
			require.Equal(t, []int{0, 1}, x.having("k", "x/1"))
			for _, s := range x.servers[:2] {
				require.NoError(t, s.Admin().Del(t.Context(), "k").Err())
			}
			x.clean(patience)
		}
	})
}

// Whatever has become of an earlier lock on the key, the next one is renewed.
func TestNextLockIsRenewed(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(fleeting(holdfast.WithRenewEvery(100 * time.Millisecond))...)
		for _, cut := range []bool{true, false} {
			k := acquire(t, l, "k")
			for i, p := range x.proxies {
				if cut {
					p.Down()
				} else {
					require.NoError(t, x.servers[i].Admin().Del(t.Context(), "k").Err())
				}
			}
			<-k.Context().Done()
			require.ErrorIs(t, k.Err(), holdfast.ErrLost)
			for _, p := range x.proxies {
				if cut {
					require.NoError(t, p.Up())
				}
			}
			next := acquire(t, l, "k")
			renewed(t, 3, next)
			require.ErrorIs(t, k.Release(), holdfast.ErrLost)
			renewed(t, 1, next)
			require.NoError(t, next.Release())
		}
		x.clean(patience)
	})
}

// Thousands of locks are held by one Locker, with every instance 20 ms away and
// the processor busy. None is lost, each renewal sets the full lease, and the commands are
// few: many locks share one.
func TestThousandsOfLocks(t *testing.T) {
	t.Parallel()
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const locks, every = 600, time.Second
		l := x.locker(WithDurableInstances(), holdfast.WithTTL(20*every), holdfast.WithRenewEvery(every))
		for _, p := range x.proxies {
			p.Slow(20 * time.Millisecond)
		}
		all := make([]*holdfast.Lock, locks)
		var wg sync.WaitGroup
		for w := range 40 {
			wg.Go(func() { // ends after its share
				for i := w; i < locks; i += 40 {
					k, err := l.Acquire(context.Background(), fmt.Sprint("k", i))
					assert.NoError(t, err)
					all[i] = k
				}
			})
		}
		wg.Wait()
		for _, s := range x.servers {
			s.ResetStats()
		}
		start := time.Now()
		renewed(t, 2, all[0], all[locks-1])
		spent := time.Since(start)
		for i, k := range all {
			require.NoError(t, k.Err(), i)
		}
		for i, s := range x.servers {
			// A call has up to 500 locks, and locks that were taken at different moments share one.
			n := s.CommandStats()["evalsha"]
			require.LessOrEqual(t, n, int64(20+60*spent/every), "calls to %d in %v", i, spent)
		}
		for _, p := range x.proxies {
			p.Slow(0)
		}
		within(t, patience, "Close", func() { require.NoError(t, l.Close()) })
		x.clean(patience)
	})
}

// A lock that is kept for a while after its release (WithMinHold) is over for its holder
// at once, nobody else gets it before, and then somebody does. So it is with a minority
// that fails, on which nothing is left either.
func TestMinHold(t *testing.T) {
	t.Parallel()
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const keep = time.Second
		l, other := x.locker(lasting()...), x.direct(lasting()...)
		for _, fenced := range []bool{false, true} {
			opts := []holdfast.Option{holdfast.WithMinHold(keep)}
			if fenced {
				opts = append(opts, holdfast.WithFencing())
			}
			before := time.Now()
			k := acquire(t, l, "k", opts...)
			granted := time.Now()
			x.everywhere(k)
			x.proxies[0].Hang()
			x.proxies[1].DropReplies()
			require.NoError(t, k.Release())
			require.ErrorIs(t, k.Err(), holdfast.ErrReleased)
			require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
			_, err := other.TryAcquire(t.Context(), "k")
			if time.Since(granted) < keep {
				require.ErrorIs(t, err, holdfast.ErrNotAcquired)
			}
			x.proxies[0].Heal()
			x.proxies[1].Heal()
			got := acquire(t, other, "k")
			require.GreaterOrEqual(t, time.Since(before), keep-20*time.Millisecond) // clocks may differ
			require.NoError(t, got.Release())
			x.clean(patience)
		}
	})
}
