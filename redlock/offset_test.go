package redlock

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// The tests in this file run on virtual time.

const nearTrip = 2 * time.Millisecond

// setClocks puts the servers' clocks off by skew, and the counters of the keys at that time.
func (all servers) setClocks(t *testing.T, skew time.Duration, keys ...string) {
	for _, s := range all {
		s.(*memredis.Server).SetClock(memredis.Clock{Rate: 1, Offset: skew})
	}
	for _, key := range keys {
		all.do(t, "set", "{"+key+"}:fence", time.Now().Add(skew).UnixMicro())
	}
}

// requireFirstTry takes a free key in one round trip.
func requireFirstTry(t *testing.T, l *holdfast.Locker, key string) {
	t.Helper()
	start := time.Now()
	tryAcquire(t, l, key)
	require.Equal(t, nearTrip, time.Since(start), key)
}

// A dead process has one vote for "busy", so each call for that key hears from the server with the wrong clock.
func TestOneWrongClockMovesNoTokensOfOtherKeys(t *testing.T) {
	for name, c := range map[string]struct{ skew, wait time.Duration }{
		"ahead, tries":  {10 * time.Minute, 0},
		"ahead, waits":  {10 * time.Minute, 300 * time.Millisecond},
		"behind, tries": {-10 * time.Minute, 0},
		"behind, waits": {-10 * time.Minute, 300 * time.Millisecond},
	} {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			l := x.warm(x.locker(WithDurableInstances(), holdfast.WithFencing()))
			x.servers[2:].setClocks(t, c.skew, "busy")
			x.servers[:1].do(t, "set", "busy", "crashed/a")
			x.proxies.slow(nearTrip)
			done := inBackground(func() error {
				for range 3 {
					_ = l.Do(t.Context(), "busy", succeed, holdfast.WithWait(c.wait))
				}
				return nil
			})
			for i := 0; len(done) == 0; i++ {
				key := fmt.Sprint("order:", i)
				x.servers[:2].do(t, "set", "{"+key+"}:fence", time.Now().Add(-time.Second).UnixMicro())
				time.Sleep(nearTrip / 3)
				requireFirstTry(t, l, key)
			}
		})
	}
}

// All servers' clocks are off, which is the same as the caller's being so.
func TestWrongClockOfTheCallerIsLearnedOnce(t *testing.T) {
	for name, firstCall := range map[string]func(*testing.T, *fleet, *holdfast.Locker){
		"a try": func(t *testing.T, _ *fleet, l *holdfast.Locker) { tryAcquire(t, l, "k") },
		"a waiter": func(t *testing.T, x *fleet, l *holdfast.Locker) {
			x.servers.do(t, "set", "k", "crashed/a", "px", 300)
			acquire(t, l, "k")
		},
		"a waiter that joins at once": func(t *testing.T, x *fleet, l *holdfast.Locker) {
			storeOf(l).lines.noteContention("k")
			acquire(t, l, "k")
		},
		"a try beside a dead process's vote": func(t *testing.T, x *fleet, l *holdfast.Locker) {
			x.servers[:1].do(t, "set", "k", "crashed/a")
			tryAcquire(t, l, "k")
		},
		"a call with time for one try": func(t *testing.T, _ *fleet, l *holdfast.Locker) {
			ctx, cancel := context.WithTimeout(t.Context(), nearTrip*3/2)
			defer cancel()
			assert.Error(t, errOf(l.TryAcquire(ctx, "k")))
		},
	} {
		for _, skew := range []time.Duration{time.Hour, -time.Hour} {
			for down := range 2 {
				virtualCase(t, fmt.Sprint(name, ", ", skew, ", ", down, " down"), 3, func(t *testing.T, x *fleet) {
					l := x.warm(x.locker(WithDurableInstances(), holdfast.WithFencing()))
					x.servers.setClocks(t, skew, "k", "next")
					x.proxies[:down].down()
					x.proxies.slow(nearTrip)
					firstCall(t, x, l)
					time.Sleep(time.Second)
					requireFirstTry(t, l, "next")
				})
			}
		}
	}
}

// A quorum needs the server with the slow clock. The first call spoils its own key: its token has raised the other counter.
func TestSlowClockIsFollowedIfAQuorumNeedsIt(t *testing.T) {
	for name, fault := range map[string]func(proxies){"hangs": proxies.hang, "is down": proxies.down} {
		for _, wait := range []time.Duration{0, 5 * time.Second} {
			virtualCase(t, fmt.Sprint("a server ", name, ", wait ", wait), 3, func(t *testing.T, x *fleet) {
				l := x.warm(x.locker(WithDurableInstances(), holdfast.WithFencing()))
				x.servers[1:2].setClocks(t, -10*time.Minute)
				x.proxies.slow(nearTrip)
				fault(x.proxies[2:])
				require.Error(t, l.Do(t.Context(), "first", succeed, holdfast.WithWait(wait)))
				requireFirstTry(t, l, "next")
			})
		}
	}
}
