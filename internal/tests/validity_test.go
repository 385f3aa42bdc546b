package tests

import (
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/lua"
)

// The drift of a call counts for its grant, its renewals and its Extends.
func TestDriftOfCall(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(10*time.Second), WithDrift(0.125, 0))
		require.Equal(t, 7750*time.Millisecond, time.Until(hold(t, l, "a").ValidUntil()))
		k := hold(t, l, "b", WithDrift(0.25, time.Second))
		require.Equal(t, 5500*time.Millisecond, time.Until(k.ValidUntil()))
		time.Sleep(time.Minute)
		renewals := s.got("renew")
		require.Equal(t, 5500*time.Millisecond, k.ValidUntil().Sub(renewals[len(renewals)-1].at))
		require.NoError(t, k.Extend(t.Context(), 4*time.Second))
		require.Equal(t, 1600*time.Millisecond, time.Until(k.ValidUntil()))
		require.ErrorIs(t, k.Extend(t.Context(), time.Second), ErrInvalid, "less than the drift")
	})
}

// validUntil counts from before the command was sent, with drift and margin.
func TestValidUntilOfLock(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("acquire", delayRequest(500*time.Millisecond))
		l := fakeLocker(t, s, WithTTL(10*time.Second))
		for _, c := range []struct {
			opts  []Option
			valid time.Duration
		}{
			{nil, 8898 * time.Millisecond},
			{[]Option{WithMargin(0)}, 9898 * time.Millisecond},
			{[]Option{WithMargin(5 * time.Second)}, 4898 * time.Millisecond},
			{[]Option{WithTTL(20 * time.Second)}, 17798 * time.Millisecond},
			{[]Option{WithMaxHold(2 * time.Second)}, 2500 * time.Millisecond},
		} {
			sent := time.Now()
			k := hold(t, l, "k", c.opts...)
			require.Equal(t, c.valid, k.ValidUntil().Sub(sent))
			require.NoError(t, k.Err())
			_ = k.Release()
		}
	})
}

// What an earlier try of the same owner had taken has less than a TTL left. It is renewed unless that is nearly all.
func TestValidUntilOfRepeatedTry(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(10*time.Second), WithoutRenewal(), WithMargin(0))
		s.inject("acquire", leftOfLease(9500*time.Millisecond))
		require.Equal(t, 9398*time.Millisecond, time.Until(hold(t, l, "a").ValidUntil()))
		require.Zero(t, s.count("renew"))
		s.inject("acquire", leftOfLease(8*time.Second))
		require.Equal(t, 9898*time.Millisecond, time.Until(hold(t, l, "b").ValidUntil()))
		require.Equal(t, 1, s.count("renew"))
	})
}

// The time that a reply takes is used up, whichever request has restarted the lease.
func TestValidityCountsFromBeforeEachRequest(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		const ttl, delay = 10 * time.Second, 500 * time.Millisecond
		want := validityOf(ttl, time.Second) - delay
		s.inject("renew", delayReply(delay))
		s.inject("extend", delayReply(delay))
		l := fakeLocker(t, s, WithTTL(ttl))

		k := hold(t, l, "a", WithFencing(new(counting)))
		require.Equal(t, want, time.Until(k.ValidUntil()), "after a token from a source")
		require.NoError(t, k.Extend(t.Context(), ttl))
		require.Equal(t, want, time.Until(k.ValidUntil()), "after Extend")

		s.inject("acquire", leftOfLease(2*time.Second))
		require.Equal(t, want, time.Until(hold(t, l, "b").ValidUntil()), "after a short lease was renewed")
	})
}

// If a lease may have expired before its renewal ran, the renewal may have found a later grant, with another token.
func TestValidityOfAShortLeaseEndsDuringItsRenewal(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		const delay = 600 * time.Millisecond // Only both replies together take longer than the lease.
		s.inject("acquire", func(c *fakeCall) error {
			defer time.Sleep(delay)
			return leftOfLease(time.Second)(c)
		})
		s.inject("renew", delayReply(delay))
		tryAcquire(t.Context(), fakeLocker(t, s), "k").fails(t, ErrUnavailable)
	})
}

// The rest of a lease is no lock if its renewal finds somebody else's value.
func TestShortLeaseIsTakenBeforeItsRenewal(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("acquire", func(c *fakeCall) error {
			defer s.server.set("k", "somebody/else", time.Minute)
			return leftOfLease(time.Second)(c)
		})
		tryAcquire(t.Context(), fakeLocker(t, s), "k").fails(t, ErrUnavailable, "before it could be renewed")
	})
}

// handOverAfter hands "k" to a waiter when the server has run a script of that waiter, and the reply is still in flight.
func (s *rushStage) handOverAfter(script string) *Lock {
	k := hold(s.t, s.nearby, "k")
	s.ResetLog()
	got := acquiring(s.t.Context(), s.l, "k")
	for start := time.Now(); s.CountMatch(runsScript(script)) == 0; time.Sleep(rushTrip / 4) {
		require.Less(s.t, time.Since(start), defaultTTL, "the waiter does not run the script")
	}
	return handOver(s.t, k, got, time.Second)
}

// A slow reply shortens the validity. It never uses up the margin or the allowance for drift.
func TestValidityOnRedisWithSlowReplies(t *testing.T) {
	for name, take := range map[string]func(*testing.T, *rushStage) *Lock{
		"AcquireAll": func(t *testing.T, s *rushStage) *Lock {
			locks, err := s.l.AcquireAll(t.Context(), []string{"k", "other"})
			require.NoError(t, err)
			t.Cleanup(func() { _ = locks.Release() })
			return locks.All()[0]
		},
		"Attach": func(t *testing.T, s *rushStage) *Lock {
			k := hold(t, s.nearby, "k")
			require.NoError(t, k.Detach())
			return attach(t.Context(), s.l, "k", k.Owner()).lock(t)
		},
		"Share": func(t *testing.T, s *rushStage) *Lock {
			k := hold(t, s.l, "k")
			require.NoError(t, k.Share(t.Context()))
			return k
		},
		"after a dead holder": func(t *testing.T, s *rushStage) *Lock {
			hold(t, s.nearby, "k", WithTTL(time.Second), WithoutRenewal())
			return hold(t, s.l, "k")
		},
		"hand-over after joining":     func(_ *testing.T, s *rushStage) *Lock { return s.handOverAfter(lua.Wait) },
		"hand-over after a heartbeat": func(_ *testing.T, s *rushStage) *Lock { return s.handOverAfter(lua.Heartbeat) },
		"last call": func(t *testing.T, s *rushStage) *Lock {
			s.overload()
			return (<-s.handOverLate(t.Context(), "k")).lock(t)
		},
	} {
		t.Run(name, func(t *testing.T) {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				admin := memClient(t, m)
				require.NoError(t, admin.ScriptLoad(t.Context(), lua.Heartbeat).Err())
				k := take(t, n.rushStage(t))
				spare := admin.PTTL(t.Context(), "k").Val() - time.Until(k.ValidUntil())
				require.GreaterOrEqual(t, spare, defaultTTL-validityOf(defaultTTL, defaultTTL/10))
			})
		})
	}
}

func TestValidityIsNotRestartedByARestore(t *testing.T) {
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) {
		p := e.process()
		replica := e.lag()
		k := hold(t, p.Locker, "k", WithoutRenewal(), WithTTL(time.Minute))
		before := k.ValidUntil()
		e.crashTo(replica)
		time.Sleep(afterGrace)
		require.Equal(t, k.Owner(), infoOf(t, p.Locker, "k").Owner)
		require.Equal(t, before, k.ValidUntil())
	})
}

// Settings at the very bounds give a lock. Those beyond them are in the root's internal_test.go.
func TestSettingsAtTheBounds(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		sec := WithTTL(time.Second)
		left := validityOf(time.Second, 100*time.Millisecond)
		for _, opts := range [][]Option{
			{sec, WithMargin(988*time.Millisecond - 1), WithoutRenewal()}, {sec, WithRenewEvery(left - 1)},
			{WithTTL(minTTL)}, {WithTTL(maxTTL)}, {WithTTL(1500 * time.Microsecond * 10)},
			{WithRenewEvery(time.Second), WithTTL(time.Minute)},
		} {
			require.NoError(t, hold(t, l, "k", opts...).Release())
		}
	})
}

// stoppedCaller is a store whose replies reach the Locker however late they are, as in a process that was stopped meanwhile.
type stoppedCaller struct{ *fakeStore }

func (stoppedCaller) HeedsContext() {}

func TestGrantAfterItsValidityIsNoLock(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("acquire", delayReply(validityOf(defaultTTL, defaultTTL/10)))
		tryAcquire(t.Context(), fakeLocker(t, stoppedCaller{s}), "k").fails(t, ErrUnavailable, "granted too late")
		time.Sleep(slack)
		require.Zero(t, s.server.left("k"), "it is released before its lease ends")
	})
}

// Close cannot cancel or release a lock that is not live yet, so it must not become live afterwards.
func TestGrantAfterCloseIsNoLock(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("acquire", delayReply(time.Second))
		l := fakeLocker(t, stoppedCaller{s})
		got := acquiring(t.Context(), l, "k")
		time.Sleep(slack)
		require.NoError(t, l.Close())
		(<-got).fails(t, ErrClosed)
		require.Zero(t, s.server.left("k"))
	})
}
