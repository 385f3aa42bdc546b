package redlock

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// These tests run on virtual time.

const defaultHold = 3 * time.Second

// minorityFaults are the states of one server of three in which interrupted work must be handled as usual. Each function gets
// the fleet of the Locker that is interrupted, and is called under its lock.
var minorityFaults = map[string]func(x *fleet){
	"all up":   func(*fleet) {},
	"one down": func(x *fleet) { x.servers[0].Kill() },

	// That server keeps the whole lease of the holder.
	"one misses the release": func(x *fleet) { x.proxies[0].Down() },
}

// eachMinorityFault runs fn with two Lockers. fault affects the first, and a server that is down both.
func eachMinorityFault(t *testing.T, fn func(t *testing.T, l, other *holdfast.Locker, fault func())) {
	for name, fault := range minorityFaults {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			y := x.otherWay()

			// A refusal is decided by the first two servers.
			y.proxies[1].Slow(time.Millisecond)
			y.proxies[2].Slow(2 * time.Millisecond)
			fn(t, x.warm(x.locker()), x.warm(y.locker()), func() {
				time.Sleep(10 * time.Millisecond) // The lock reaches all servers.
				fault(x)
			})
		})
	}
}

// interrupt cancels a function under "k" after it has called fault.
func interrupt(t *testing.T, l *holdfast.Locker, fault func(), opts ...holdfast.Option) (canceledAt time.Time) {
	t.Helper()
	caller, cancel := context.WithCancel(t.Context())
	defer cancel()
	err := l.Do(caller, "k", func(ctx context.Context) error {
		fault()
		canceledAt = time.Now()
		cancel()
		return ctx.Err()
	}, append(opts, holdfast.WithCancelDelay(0))...)
	require.Equal(t, context.Canceled, err, "the release must add no error")
	return canceledAt
}

// requireFreeAt waits for "k", which must become free at end.
func requireFreeAt(t *testing.T, l *holdfast.Locker, end time.Time) {
	t.Helper()
	k := acquire(t, l, "k", holdfast.WithWait(2*time.Hour))
	require.WithinRange(t, time.Now(), end.Add(-time.Millisecond), end.Add(time.Second))
	require.NoError(t, k.Release())
}

func TestHoldAboveLongestTTL(t *testing.T) {
	eachMinorityFault(t, func(t *testing.T, l, other *holdfast.Locker, fault func()) {
		canceledAt := interrupt(t, l, fault, holdfast.WithHoldAfterCancel(time.Minute))
		_ = l.Close()
		state, err := other.Inspect(t.Context(), "k")
		require.NoError(t, err)
		require.Len(t, state.Holders, 1)
		require.True(t, state.Holders[0].Kept)
		requireFreeAt(t, other, canceledAt.Add(time.Minute))
	})
}

func TestCloseSetsLastLease(t *testing.T) {
	for name, c := range map[string]struct{ ttl, hold, want time.Duration }{
		"a long lease is cut":          {time.Hour, defaultHold, 30 * time.Second},
		"a hold above the longest TTL": {10 * time.Second, time.Minute, time.Minute},
	} {
		for _, down := range []bool{false, true} {
			virtualCase(t, fmt.Sprint(name, ", one down: ", down), 3, func(t *testing.T, x *fleet) {
				l := x.locker(holdfast.WithTTL(c.ttl), holdfast.WithMargin(time.Second), holdfast.WithHoldAfterCancel(c.hold))
				x.hold(l, "k")
				if down {
					x.servers[0].Kill()
				}
				closedAt := time.Now()
				require.ErrorIs(t, l.Close(), holdfast.ErrUnavailable)
				requireFreeAt(t, x.locker(), closedAt.Add(c.want))
			})
		}
	}
}

type hourly struct{}

func (hourly) Next(after time.Time) time.Time { return after.Truncate(time.Hour).Add(time.Hour) }

func TestJobIsSkippedOnlyWhileItRuns(t *testing.T) {
	for kind, tick := range map[string]holdfast.Option{"EachTick": holdfast.EachTick(time.Hour), "OnSchedule": holdfast.OnSchedule(hourly{})} {
		for _, hold := range []time.Duration{10 * time.Millisecond, 300 * time.Millisecond, defaultHold} {
			opts := []holdfast.Option{tick}
			if hold != defaultHold {
				opts = append(opts, holdfast.WithHoldAfterCancel(hold))
			}
			t.Run(fmt.Sprint(kind, ", ", hold), func(t *testing.T) {
				eachMinorityFault(t, func(t *testing.T, l, other *holdfast.Locker, fault func()) {
					canceledAt := interrupt(t, l, func() {
						fault()
						start := time.Now()
						require.ErrorIs(t, other.Do(t.Context(), "k", succeed, opts...), holdfast.ErrTickSkipped)
						require.Less(t, time.Since(start), time.Second)
					}, opts...)
					require.NoError(t, other.Do(t.Context(), "k", succeed, opts...))
					require.GreaterOrEqual(t, time.Since(canceledAt), hold)
				})
			})
		}
	}
}

func TestStandbyLeadsAfterHold(t *testing.T) {
	eachMinorityFault(t, func(t *testing.T, l, other *holdfast.Locker, fault func()) {
		first, stopFirst := context.WithCancel(t.Context())
		defer stopFirst()
		second, stopSecond := context.WithCancel(t.Context())
		defer stopSecond()
		var canceledAt, ledAt time.Time
		var standby <-chan error
		_ = l.Lead(first, "k", func(ctx context.Context) error {
			standby = inBackground(func() error {
				return other.Lead(second, "k", func(context.Context) error {
					ledAt = time.Now()
					stopSecond()
					return nil
				})
			})
			time.Sleep(time.Second)
			fault()
			canceledAt = time.Now()
			stopFirst()
			return ctx.Err()
		})
		<-standby //nolint:errcheck // This only waits for the end.
		require.WithinRange(t, ledAt, canceledAt.Add(defaultHold-time.Millisecond), canceledAt.Add(defaultHold+time.Second))
	})
}

// A computation of 8 s whose caller has left is canceled, unless another Locker waits for it.
func TestFillOvertime(t *testing.T) {
	for _, awaited := range []bool{false, true} {
		t.Run(fmt.Sprint("awaited: ", awaited), func(t *testing.T) {
			eachMinorityFault(t, func(t *testing.T, l, other *holdfast.Locker, fault func()) {
				cached := make(chan struct{}, 1)
				load := func(context.Context) (int, bool, error) { return 1, len(cached) > 0, nil }
				caller, leave := context.WithCancel(t.Context())
				defer leave()
				var waiter <-chan error
				_, err := holdfast.Fill(caller, l, "k", load, func(ctx context.Context) (int, error) {
					fault()
					if awaited {
						waiter = inBackground(func() error {
							_, err := holdfast.Fill(t.Context(), other, "k", load, func(context.Context) (int, error) { return 0, errGone })
							return err
						})
					}
					leave()
					select {
					case <-ctx.Done():
						return 0, ctx.Err()
					case <-time.After(8 * time.Second):
					}
					cached <- struct{}{}
					return 1, nil
				})
				if !awaited {
					require.ErrorIs(t, err, context.Canceled)
					return
				}
				require.NoError(t, err)
				require.NoError(t, <-waiter)
			})
		})
	}
}
