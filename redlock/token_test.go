package redlock

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/store"
)

// The tests in this file run on virtual time.

const week = 7 * 24 * time.Hour

var tokenOptions = map[string]holdfast.Option{"permanent": holdfast.WithFencing(), "expiring": holdfast.WithFencing(fencing.ClockFloor)}

// Each case ends with another script writing the counter on the first server.
func TestCounterExpiresOnlyWithClockFloor(t *testing.T) {
	for name, write := range map[string]func(*testing.T, *fleet, *holdfast.Locker){
		"an attempt": func(_ *testing.T, x *fleet, l *holdfast.Locker) { x.hold(l, "k") },
		"a release":  func(t *testing.T, x *fleet, l *holdfast.Locker) { require.NoError(t, x.hold(l, "k").Release()) },
		"a place": func(t *testing.T, x *fleet, l *holdfast.Locker) {
			require.NoError(t, l.Do(t.Context(), "k", working(time.Second), holdfast.WithLimit(1)))
		},
		"a leader": func(t *testing.T, _ *fleet, l *holdfast.Locker) {
			inBackground(func() error { return l.Lead(t.Context(), "k", working(2*time.Second), holdfast.WithAnnounce("here")) })
		},
		"a round": func(t *testing.T, x *fleet, l *holdfast.Locker) {
			x.servers.do(t, "set", "k", "crashed/a", "px", 500)
			x.hold(l, "k")
		},
		"a hand-over from a holder without the option": func(t *testing.T, x *fleet, l *holdfast.Locker) {
			k := x.hold(x.locker(holdfast.WithFencing()), "k")
			time.AfterFunc(time.Second, func() { _ = k.Release() })
			x.hold(l, "k")
		},
		"a restore": func(t *testing.T, x *fleet, l *holdfast.Locker) {
			k := x.hold(l, "k")
			x.servers[:1].do(t, "del", "k", "{k}:fence")
			time.Sleep(11 * time.Second)
			x.everywhere(k)
		},
		"a Break by another process": func(t *testing.T, x *fleet, l *holdfast.Locker) {
			k := x.hold(l, "k")
			require.NoError(t, storeOf(x.locker()).Break(t.Context(), store.Lease{Key: "k", Owner: k.Owner()}))
		},
	} {
		for kind, option := range tokenOptions {
			virtualCase(t, name+", "+kind, 3, func(t *testing.T, x *fleet) {
				write(t, x, x.locker(option))
				time.Sleep(time.Second)
				counters := 0
				for _, key := range x.servers[0].Admin().Keys(t.Context(), "*").Val() {
					if !strings.HasSuffix(key, ":fence") {
						continue
					}
					counters++
					if kind == "expiring" {
						require.InDelta(t, week, x.ttls(key)[0], float64(time.Minute))
					} else {
						require.EqualValues(t, -1, x.ttls(key)[0])
					}
				}
				require.Equal(t, 1, counters)
			})
		}
	}
}

// The servers' clocks move on by more than a week. The next process proposes a token below the last one.
func TestTokensGrowAfterTheCounterHasExpired(t *testing.T) {
	option := tokenOptions["expiring"]
	for _, way := range []string{"an attempt", "a round", "a hand-over"} {
		virtualCase(t, way, 3, func(t *testing.T, x *fleet) {
			first := x.hold(x.locker(option), "k")
			require.NoError(t, first.Release())
			x.clean(patience)
			for _, s := range x.servers {
				s.(*memredis.Server).SetClock(memredis.Clock{Rate: 1, Offset: week + time.Minute})
			}
			require.EqualValues(t, -2, x.ttls("{k}:fence")[0])

			behind, wait := x.locker(option), 2*time.Second
			storeOf(behind).tokenOffset.Store(-time.Hour.Microseconds())
			switch way {
			case "an attempt":
				wait = 0
			case "a round":
				x.servers.do(t, "set", "k", "crashed/a", "px", 500)
			case "a hand-over":
				k := x.hold(x.locker(), "k")
				time.AfterFunc(time.Second, func() { _ = k.Release() })
			}
			require.Greater(t, acquire(t, behind, "k", holdfast.WithWait(wait)).Token(), first.Token())
		})
	}
}

// To that server all tokens are too old.
func TestWaitersAreServedBesideAClockWeeksAhead(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		x.servers[0].(*memredis.Server).SetClock(memredis.Clock{Rate: 1, Offset: 4 * week})
		a, b := x.locker(WithDurableInstances()), x.locker(WithDurableInstances())
		k := x.hold(a, "k")
		served := queueUp(t, []*holdfast.Locker{a, b, a, b}, tokenOptions["expiring"])
		require.NoError(t, k.Release())
		require.Equal(t, []int{0, 1, 2, 3}, served())
	})
}

func TestNoTokenIsTooOldWithoutClockFloor(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		x.servers[0].(*memredis.Server).SetClock(memredis.Clock{Rate: 1, Offset: 4 * week})
		x.servers[1:2].do(t, "set", "k", "crashed/a")
		k := acquire(t, x.locker(WithDurableInstances(), holdfast.WithFencing()), "k", holdfast.WithWait(0))
		require.NoError(t, k.Release())
	})
}

// Otherwise the late request would take the lock again on that server, with a token that was given up.
func TestReleaseKeepsOutALateFencedRequest(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker(lasting(holdfast.WithFencing())...))
		late := x.proxies[2:].once(taking("k"), faultproxy.HoldRequest())
		require.NoError(t, acquire(t, l, "k").Release())
		late.await(t)
		time.Sleep(15 * time.Second) // The last repetition of the release is over.
		x.awaitCall(2, "evalsha", late.lift)
		require.Zero(t, x.servers[2].Admin().Exists(t.Context(), "k").Val())
	})
}
