package redlock

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/quorum"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// What is left of the lease is what was asked, on all instances, after
// Acquire, a renewal and Extend; Extend sets and does not add.
func TestLeaseOnInstances(t *testing.T) {
	t.Parallel()
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const month = 30 * 24 * time.Hour
		l := x.locker(lasting(WithLongestTTL(3*month), holdfast.WithMaxHold(holdfast.Unlimited))...)
		for _, ttl := range []time.Duration{1100 * time.Millisecond, 1500*time.Millisecond + time.Microsecond, time.Hour, month} {
			k := acquire(t, l, "k", holdfast.WithTTL(ttl))
			x.everywhere(k)
			near := func(want time.Duration) {
				t.Helper()
				for _, left := range x.lefts("k") {
					require.LessOrEqual(t, left, want+time.Millisecond)
					require.Greater(t, left, want-time.Second)
				}
			}
			near(ttl)
			for _, s := range x.servers {
				require.NoError(t, s.Admin().PExpire(t.Context(), "k", ttl/2).Err())
			}
			redistest.Eventually(t, patience, "a renewal on all", func() bool {
				for _, left := range x.lefts("k") {
					if left < ttl*3/4 {
						return false
					}
				}
				return true
			})
			near(ttl)
			for range 10 {
				require.NoError(t, k.Extend(t.Context(), 2*ttl))
				for _, left := range x.lefts("k") {
					require.LessOrEqual(t, left, 2*ttl+time.Millisecond)
				}
			}
			require.LessOrEqual(t, time.Until(k.ValidUntil()), 2*ttl)
			require.Greater(t, time.Until(k.ValidUntil()), ttl)
			require.NoError(t, k.Release())
		}
		x.clean(patience)
	})
}

// Leases that make no sense are refused and nothing is sent. Without renewal
// any length is fine.
func TestImpossibleLeases(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(fleeting(WithLongestTTL(time.Hour), holdfast.WithTTL(time.Hour), holdfast.WithRenewEvery(time.Minute))...)
		k := acquire(t, l, "k")
		x.everywhere(k)
		sent := func() (n int) {
			for _, p := range x.proxies {
				n += p.CountMatch(faultproxy.Any())
			}
			return n
		}
		before, until := sent(), k.ValidUntil()
		for _, ttl := range []time.Duration{0, -time.Second, 1, time.Millisecond, time.Hour + 1, -1 << 63} {
			require.ErrorIs(t, k.Extend(t.Context(), ttl), holdfast.ErrInvalid, ttl)
			_, err := l.Acquire(t.Context(), "other", holdfast.WithTTL(ttl))
			require.ErrorIs(t, err, holdfast.ErrInvalid, ttl)
		}
		require.Equal(t, before, sent())
		require.WithinDuration(t, until, k.ValidUntil(), time.Millisecond)
		require.NoError(t, k.Release())
		for _, ttl := range []time.Duration{10 * time.Millisecond, time.Second, time.Hour} {
			k, err := l.Acquire(t.Context(), "fixed", holdfast.WithoutRenewal(), holdfast.WithTTL(ttl))
			if ttl >= time.Second {
				require.NoError(t, err)
			}
			_ = k.Release()
			require.NotErrorIs(t, err, holdfast.ErrInvalid)
		}
	})
}

// Whether the lock is held is answered by the local clock, at once, whatever
// the instances do: nil before the end of validity and never after it. The context
// of a fixed lease has that end as its deadline; then the key goes and another gets it.
func TestValidityEndsByItself(t *testing.T) {
	t.Parallel()
	for _, hanging := range []int{1, 5} {
		virtual(t, 5, func(t *testing.T, x *fleet) {
			l, other := x.locker(fleeting()...), x.direct(fleeting()...)
			k := acquire(t, l, "k", holdfast.WithoutRenewal())
			end := k.ValidUntil()
			deadline, ok := k.Context().Deadline()
			require.True(t, ok)
			require.Equal(t, end, deadline)
			for _, p := range x.proxies[:hanging] {
				p.Hang()
			}
			time.Sleep(time.Until(end) - 1)
			require.NoError(t, k.Err())
			time.Sleep(time.Nanosecond)
			require.ErrorIs(t, k.Err(), holdfast.ErrLost)
			synctest.Wait()
			require.ErrorIs(t, context.Cause(k.Context()), holdfast.ErrLost)
			got := acquire(t, other, "k")
			require.NoError(t, got.Release())
			for _, p := range x.proxies {
				p.Heal()
			}
			require.ErrorIs(t, k.Release(), holdfast.ErrLost)
		})
	}
}

// An Extend that takes longer than what is left of the validity is an error, and the
// lock is lost. It does not bring a lock back that has ended, nor does a renewal.
func TestExtendTooLate(t *testing.T) {
	t.Parallel()
	virtual(t, 5, func(t *testing.T, x *fleet) {
		l := x.locker(fleeting(holdfast.WithoutRenewal())...)
		k := acquire(t, l, "k")
		for _, p := range x.proxies[:3] {
			p.Slow(time.Second)
		}
		require.ErrorIs(t, k.Extend(context.WithoutCancel(t.Context()), 900*time.Millisecond), holdfast.ErrLost)
		<-k.Context().Done()
		require.ErrorIs(t, context.Cause(k.Context()), holdfast.ErrLost)
		for _, p := range x.proxies {
			p.Slow(0)
		}
		x.clean(patience)
		for _, s := range x.servers {
			s.ResetStats()
		}
		require.ErrorIs(t, k.Extend(t.Context(), 900*time.Millisecond), holdfast.ErrNotHeld)
		require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
		for i, s := range x.servers {
			require.Zero(t, s.CommandStats()["set"], i)
		}
	})
}

// The cap on the hold ends it, with a cause of its own, and another gets the lock.
func TestCapOnTheHold(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(fleeting(holdfast.WithTTL(600*time.Millisecond), holdfast.WithMaxHold(1200*time.Millisecond))...)
		k := acquire(t, l, "k")
		renewed(t, 1, k)
		got := acquire(t, x.locker(fleeting()...), "k") // waits for it
		require.ErrorIs(t, k.Err(), holdfast.ErrMaxHold)
		require.NoError(t, got.Err())
		require.ErrorIs(t, k.Release(), holdfast.ErrLost)
		require.NoError(t, got.Err())
		require.NoError(t, got.Release())
		x.clean(patience)
	})
}

// Scripts that the instances have forgotten are not noticed, at any moment, also
// through hooks that wrap errors.
func TestForgottenScripts(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		clients := x.clients(func(o *redis.Options) { o.ContextTimeoutEnabled = true }) // else there are no hooks
		for _, c := range clients {
			c.AddHook(redistest.WrapErrors())
		}
		l := lockerOn(t, clients, lasting(holdfast.WithFencing())...)
		flush := func() {
			for _, s := range x.servers {
				require.NoError(t, s.Admin().ScriptFlush(t.Context()).Err())
			}
		}
		var last *holdfast.Lock
		for range 5 {
			flush()
			k := acquire(t, l, "k")
			flush()
			_, err := l.TryAcquire(t.Context(), "k")
			require.ErrorIs(t, err, holdfast.ErrNotAcquired)
			flush()
			renewed(t, 1, k)
			flush()
			require.NoError(t, k.Extend(t.Context(), 20*time.Second))
			flush()
			require.NoError(t, k.Release())
			if last != nil {
				require.Greater(t, k.Token(), last.Token())
				require.NotEqual(t, k.Owner(), last.Owner())
			}
			last = k
		}
		x.clean(patience)
	})
}

// Length and renewal belong to one acquisition: many users of one key in one Locker,
// each with settings of its own, do not disturb each other.
func TestSettingsOfOneAcquisition(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(fleeting(holdfast.WithTTL(time.Second), WithLongestTTL(time.Minute))...)
		var wg sync.WaitGroup
		var held atomic.Int32
		for i := range 6 {
			ttl := time.Duration(1+i) * time.Second
			opts := []holdfast.Option{holdfast.WithTTL(ttl), holdfast.WithWait(patience)}
			if i%2 == 0 {
				opts = append(opts, holdfast.WithoutRenewal())
			} else {
				opts = append(opts, holdfast.WithRenewEvery(20*time.Millisecond))
			}
			wg.Go(func() { // ends after its rounds
				for range 5 {
					err := l.Do(t.Context(), "k", func(ctx context.Context) error {
						if held.Add(1) != 1 {
							return errors.New("two holders")
						}
						defer held.Add(-1)
						<-time.After(60 * time.Millisecond)
						right := 0 // a minority may have the vote of another user
						lefts := x.lefts("k")
						for _, left := range lefts {
							if left > 0 && left <= ttl+time.Millisecond && (i%2 == 0 || left >= ttl/4) {
								right++
							}
						}
						if right < quorum.Needed(len(lefts)) {
							return fmt.Errorf("%v left of %v", lefts, ttl)
						}
						return ctx.Err()
					}, opts...)
					assert.NoError(t, err)
				}
			})
		}
		wg.Wait()
		x.clean(patience)
	})
}
