package tests

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// Extend sets what is left, longer or shorter, and later renewals use it.
func TestExtend(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithTTL(3*time.Second))
		for _, ttl := range []time.Duration{time.Minute, time.Second, 10 * time.Second} {
			k := hold(t, l, "k")
			time.Sleep(500 * time.Millisecond)
			require.NoError(t, k.Extend(t.Context(), ttl))
			require.Equal(t, ttl, m.TTL("k"))
			require.Equal(t, validityOf(ttl, ttl/10), time.Until(k.ValidUntil()))
			for range 30 {
				staysHeld(t, ttl/10, k)
				requireBetween(t, m.TTL("k"), ttl/2, ttl)
			}
			require.NoError(t, k.Release())
		}
	})
}

// Impossible values are refused and nothing is sent.
func TestExtendInvalid(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		k := hold(t, l, "k", WithMargin(time.Second))
		slow := hold(t, l, "slow", WithTTL(time.Minute), WithRenewEvery(10*time.Second))
		until := k.ValidUntil()
		for _, d := range []time.Duration{0, -1, -time.Second, math.MinInt64, 1, 999 * time.Microsecond,
			9 * time.Millisecond, minTTL - 1, time.Second, maxTTL + 1, Unlimited} {
			require.ErrorIs(t, k.Extend(t.Context(), d), ErrInvalid, d)
			require.ErrorIs(t, slow.Extend(t.Context(), d), ErrInvalid, d)
		}
		require.ErrorIs(t, slow.Extend(t.Context(), 11*time.Second), ErrInvalid, "it would end before its renewal")
		//lint:ignore SA1012 it is what is tested
		require.ErrorIs(t, k.Extend(nil, time.Minute), ErrInvalid) //nolint:staticcheck
		require.ErrorIs(t, k.Extend(cancelledAfter(t, 0), time.Minute), context.Canceled)
		require.Zero(t, s.count("extend"))
		require.Equal(t, until, k.ValidUntil())
		require.NoError(t, k.Err())
		require.NoError(t, slow.Extend(t.Context(), 12*time.Second))
	})
}

// Extend on an absent key creates nothing.
func TestExtendAbsent(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithTTL(3*time.Second))
		k := hold(t, l, "k")
		m.Del("k")
		require.ErrorIs(t, k.Extend(t.Context(), time.Minute), ErrLost)
		require.False(t, m.Exists("k"))
		lostBecause(t, k, LostGone)

		k = hold(t, l, "k")
		require.NoError(t, m.Set("k", "data"))
		require.ErrorIs(t, k.Extend(t.Context(), time.Minute), ErrNotHeld)
		lostBecause(t, k, LostTaken)
		require.Zero(t, m.TTL("k"), "the foreign value stays as it is")
		m.Del("k")

		k = hold(t, l, "k", WithoutRenewal())
		time.Sleep(4 * time.Second)
		require.ErrorIs(t, k.Extend(t.Context(), time.Minute), ErrLost)
		require.False(t, m.Exists("k"))

		k = hold(t, l, "k")
		require.NoError(t, k.Release())
		require.ErrorIs(t, k.Extend(t.Context(), time.Minute), ErrNotHeld)
		require.False(t, m.Exists("k"))
	})
}

// An Extend slower than the validity returns an error, and the lock is lost.
// Its late success revives nothing and is settled.
func TestExtendTooSlow(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("extend", delayRequest(2900*time.Millisecond))
		l := fakeLocker(t, s, WithTTL(3*time.Second), WithoutRenewal())
		k := hold(t, l, "k")
		until := k.ValidUntil()
		require.ErrorIs(t, k.Extend(t.Context(), time.Minute), ErrLost)
		require.Equal(t, until, time.Now())
		lostBecause(t, k, LostExpired)
		time.Sleep(2 * time.Second)
		require.Zero(t, s.server.left("k"))
	})
}

// Extend does not add.
func TestExtendDoesNotAdd(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		k := hold(t, l, "k")
		for range 100 {
			require.NoError(t, k.Extend(t.Context(), time.Second))
			require.LessOrEqual(t, m.TTL("k"), time.Second)
		}
	})
}

// An Extend to a shorter lease whose outcome is unknown stays a ceiling, because it may
// still be set; but it does not cost the lock while renewals get through.
func TestExtendAbandoned(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		g := newGate(t)
		s.inject("extend", nextCalls(1, g.holdRequest))
		l := fakeLocker(t, s, WithTTL(30*time.Second))
		k := hold(t, l, "k")
		ctx := timeoutAfter(t, 100*time.Millisecond)
		sent := time.Now()
		requireError(t, k.Extend(ctx, 3*time.Second), ErrUnavailable, context.DeadlineExceeded)
		require.False(t, k.ValidUntil().After(sent.Add(validityOf(3*time.Second, 300*time.Millisecond))))
		for range 100 { // the ceiling counts for renewals
			staysHeld(t, 100*time.Millisecond, k)
			require.LessOrEqual(t, time.Until(k.ValidUntil()), 3*time.Second)
		}
		// ... and for later Extends, because the first may be executed at any time.
		require.NoError(t, k.Extend(t.Context(), time.Minute))
		require.LessOrEqual(t, time.Until(k.ValidUntil()), 3*time.Second)
		g.open()
		for range 100 {
			staysHeld(t, 100*time.Millisecond, k)
			require.GreaterOrEqual(t, s.server.left("k"), time.Until(k.ValidUntil()))
		}
	})
}

// Of several Extends without a reply, any may still be executed. So the shortest limits later leases.
func TestExtendAbandonedTwice(t *testing.T) {
	const short, long = 10 * time.Second, 20 * time.Second
	for _, abandoned := range [][]time.Duration{{short, long}, {long, short}} {
		fakeBubble(t, func(t *testing.T, s *fakeStore) {
			s.inject("extend", nextCalls(2, newGate(t).holdRequest))
			k := hold(t, fakeLocker(t, s), "k")
			for _, ttl := range abandoned {
				require.ErrorIs(t, k.Extend(timeoutAfter(t, time.Second), ttl), ErrUnavailable)
			}
			require.NoError(t, k.Extend(t.Context(), time.Minute))
			require.Equal(t, validityOf(short, short/10), time.Until(k.ValidUntil()))
		})
	}
}

// One lost reply to an Extend to a shorter lease does not cost the lock.
func TestExtendLostReply(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("extend", nextCalls(1, newGate(t).holdReply))
		l := fakeLocker(t, s, WithTTL(30*time.Second))
		k := hold(t, l, "k")
		err := k.Extend(t.Context(), 3*time.Second)
		require.NotErrorIs(t, err, ErrLost)
		staysHeld(t, 10*time.Second, k)
	})
}

// The end of a validity that an Extend has shortened is told in time, though
// the watchdog had meant to sleep for longer and no answer to the Extend came.
func TestExtendShorterEndsInTime(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("extend", newGate(t).holdRequest)
		s.inject("renew", newGate(t).holdAndFail)
		l := fakeLocker(t, s, WithTTL(30*time.Second))
		k := hold(t, l, "k")
		time.Sleep(201 * time.Millisecond)
		require.ErrorIs(t, k.Extend(timeoutAfter(t, 5*time.Millisecond), 50*time.Millisecond), ErrUnavailable)
		require.Equal(t, k.ValidUntil(), ends(k))
	})
}

// The default cap on the hold gives way to a longer lease, from Extend as from WithTTL; one that was
// asked for does not.
func TestExtendBeyondTheCap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := fakeLocker(t, &fakeStore{})
		k, capped := hold(t, l, "k"), hold(t, l, "capped", WithMaxHold(defaultMaxHold))
		long := hold(t, l, "long", WithTTL(time.Hour))
		require.NoError(t, k.Extend(t.Context(), time.Hour))
		require.NoError(t, capped.Extend(t.Context(), time.Hour))
		require.Equal(t, long.ValidUntil(), k.ValidUntil())
		require.Equal(t, defaultMaxHold, time.Until(capped.ValidUntil()))
	})
}

// An Extend without a reply limits later leases, but not the default maximum hold that a later Extend raises.
func TestExtendRaisesMaxHoldAfterLostReply(t *testing.T) {
	for name, test := range map[string]struct {
		options []Option
		want    time.Duration
	}{
		"default":        {nil, time.Hour},
		"WithMaxHold":    {[]Option{WithMaxHold(5 * time.Minute)}, 5 * time.Minute},
		"WithoutRenewal": {[]Option{WithoutRenewal()}, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			fakeBubble(t, func(t *testing.T, s *fakeStore) {
				s.inject("extend", nextCalls(1, newGate(t).holdReply))
				k, acquired := hold(t, fakeLocker(t, s), "k", test.options...), time.Now()
				require.ErrorIs(t, k.Extend(timeoutAfter(t, time.Second), time.Minute), ErrUnavailable)
				require.NoError(t, k.Extend(t.Context(), time.Hour))
				for k.Err() == nil {
					require.LessOrEqual(t, time.Until(k.ValidUntil()), time.Minute, "the first Extend may still be executed")
					time.Sleep(time.Second)
				}
				require.Equal(t, test.want, time.Since(acquired).Round(time.Minute))
			})
		})
	}
}

// A fixed lease that the cap on the hold is about to end gets the warning that a renewed lock gets.
func TestExtendWarnsOfTheCap(t *testing.T) {
	type extension struct{ minute, by time.Duration }
	for name, c := range map[string]struct {
		extensions []extension
		releasedAt time.Duration
		warnedAt   []time.Duration
	}{
		"each step":             {[]extension{{0, 10}, {4, 10}, {8, 10}, {9, 10}}, 11, []time.Duration{8}},
		"when a renewal would":  {[]extension{{7, 10}}, 11, []time.Duration{7}},
		"once, and early":       {[]extension{{5, 10}}, 11, []time.Duration{8}},
		"the cap is raised":     {[]extension{{5, 10}, {6, 20}}, 21, []time.Duration{16}},
		"and raised again":      {[]extension{{8, 10}, {9, 20}}, 21, []time.Duration{8, 16}},
		"released in time":      {[]extension{{5, 10}}, 7, nil},
		"never extended":        {nil, 11, nil},
		"the lease is not cut":  {[]extension{{0, 60}}, 61, nil},
		"a late, short lease":   {[]extension{{8, 1}}, 11, nil},
		"nor is it cut anymore": {[]extension{{5, 10}, {6, 3}}, 11, nil},
	} {
		t.Run(name, func(t *testing.T) {
			fakeBubble(t, func(t *testing.T, s *fakeStore) {
				start := time.Now()
				sleepUntil := func(minute time.Duration) { time.Sleep(time.Until(start.Add(minute * time.Minute))) }
				log := &holdWarnings{start: start}
				l := fakeLocker(t, s, WithLogger(slog.New(slog.NewTextHandler(log, nil))))
				k := hold(t, l, "k", WithoutRenewal(), WithTTL(defaultMaxHold))
				for _, e := range c.extensions {
					sleepUntil(e.minute)
					require.NoError(t, k.Extend(t.Context(), e.by*time.Minute))
				}
				sleepUntil(c.releasedAt)
				_ = k.Release() // The lease may have ended.
				synctest.Sleep(time.Hour)
				require.Equal(t, c.warnedAt, log.minutes)
			})
		})
	}
}

// holdWarnings notes in which minutes a long hold is logged.
type holdWarnings struct {
	start   time.Time
	minutes []time.Duration
}

func (w *holdWarnings) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "lock held for long") {
		w.minutes = append(w.minutes, time.Since(w.start)/time.Minute)
	}
	return len(line), nil
}

// A lock whose lease reached to the cap on the hold is renewed again when Extend
// has made the lease shorter.
func TestExtendShorterBelowCap(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(30*time.Second), WithMaxHold(20*time.Second))
		k := hold(t, l, "k")
		start := time.Now()
		time.Sleep(11 * time.Second)
		require.NoError(t, k.Extend(t.Context(), 2*time.Second))
		require.Equal(t, 20*time.Second, ends(k).Sub(start))
		lostBecause(t, k, LostMaxHold)
	})
}

// Extend against renewals, with requests and answers delayed at random: validity
// never outlives the key.
func TestExtendAgainstRenewals(t *testing.T) {
	for r := range randomRounds(t, rounds(100)) {
		fakeBubble(t, func(t *testing.T, s *fakeStore) {
			delayed := func(c *fakeCall) error { // also late execution of what was given up
				time.Sleep(r.millis(400))
				return delayReply(r.millis(400))(c)
			}
			s.inject("renew", delayed)
			s.inject("extend", delayed)
			k := hold(t, fakeLocker(t, s, WithTTL(2*time.Second)), "k")
			var wg sync.WaitGroup
			wg.Go(func() {
				for range 5 {
					_ = k.Extend(timeoutAfter(t, r.millis(400)), 1500*time.Millisecond+2*r.millis(400))
					time.Sleep(r.millis(400))
				}
			})
			for range 500 {
				time.Sleep(10 * time.Millisecond)
				if k.Err() == nil {
					require.GreaterOrEqual(t, s.server.left("k"), time.Until(k.ValidUntil()))
				}
			}
			wg.Wait()
			_ = k.Release()
		})
	}
}

// The two orders of one renewal in flight and one Extend, written out.
func TestExtendAndRenewalInFlight(t *testing.T) {
	orders := map[string]func(gate, *fakeCall) error{"renewal executed first": gate.holdReply, "extend executed first": gate.holdRequest}
	for name, delay := range orders {
		for _, ttl := range []time.Duration{time.Second, time.Minute} {
			t.Run(name+" "+ttl.String(), func(t *testing.T) {
				fakeBubble(t, func(t *testing.T, s *fakeStore) {
					g := newGate(t)
					s.inject("renew", nextCalls(1, func(c *fakeCall) error { return delay(g, c) }))
					l := fakeLocker(t, s, WithTTL(3*time.Second))
					k := hold(t, l, "k")
					time.Sleep(1100 * time.Millisecond)
					require.Equal(t, 1, s.count("renew"))
					require.NoError(t, k.Extend(t.Context(), ttl))
					until := k.ValidUntil()
					g.open()
					synctest.Wait()
					require.Equal(t, until, k.ValidUntil())
					require.GreaterOrEqual(t, s.server.left("k"), time.Until(until))
					staysHeld(t, 10*time.Second, k)
				})
			})
		}
	}
}

// A copy of a short Extend that arrives late must not cut a longer lease that is
// trusted: no two holders. So it is also when the client's second copy was refused: the first may yet run.
func TestLateCopyOfExtend(t *testing.T) {
	for _, refuse := range []bool{false, true} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l := newTestLocker(t, n.client(t, impatient), WithTTL(10*time.Second), WithoutRenewal())
			k := hold(t, l, "k")
			n.onNext(isScript, faultproxy.DelayRequest(time.Second))
			if refuse {
				n.onNext(isScript, faultproxy.Refuse("NOPERM no right"))
				require.ErrorIs(t, k.Extend(t.Context(), 2*time.Second), ErrUnavailable)
			} else {
				require.NoError(t, k.Extend(t.Context(), 2*time.Second))
			}
			require.NoError(t, k.Extend(t.Context(), time.Minute))
			got := hold(t, memLocker(t, m), "k", WithWait(8*time.Second)) // the late copy has cut the lease
			require.ErrorIs(t, k.Err(), ErrLost)
			require.NoError(t, got.Release())
		})
	}
}

// An Extend that was refused has not run: it limits nothing.
func TestRefusedExtendLimitsNothing(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, newTestLocker(t, n.client(t, retries(-1)), WithTTL(5*time.Second), WithoutRenewal()), "k")
		n.onNext(isScript, faultproxy.Refuse("NOPERM no right"))
		require.ErrorIs(t, k.Extend(t.Context(), 6*time.Second), ErrUnavailable)
		require.NoError(t, k.Extend(t.Context(), time.Minute))
		require.Greater(t, time.Until(k.ValidUntil()), 40*time.Second)
	})
}

// An Extend that the holder's own Release overtakes is no loss.
func TestExtendOvertakenByRelease(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		k := hold(t, newTestLocker(t, n.client(t)), "k")
		held := n.onNext(isScript, faultproxy.HoldRequest())
		got := inBackground(func() error { return k.Extend(t.Context(), time.Minute) }) // ends with its answer
		synctest.Wait()
		require.Equal(t, 1, held.Fired())
		require.NoError(t, k.Release())
		held.Release()
		err := <-got
		requireError(t, err, ErrNotHeld, ErrReleased)
	})
}

// Two Extends in flight could be executed in either order.
func TestExtendWaitsForTheOneBeforeIt(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("extend", delayRequest(2*time.Second))
		k := hold(t, fakeLocker(t, s), "k")
		first := inBackground(func() error { return k.Extend(t.Context(), time.Minute) })
		synctest.Wait()
		requireError(t, k.Extend(timeoutAfter(t, time.Second), time.Hour), ErrUnavailable, context.DeadlineExceeded)
		require.NoError(t, <-first)
		require.Equal(t, 1, s.count("extend"))
		releaseHeld(t, k)
	})
}

func TestExtendThatTheStoreCallsInvalid(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("extend", failWith(fmt.Errorf("%w: the lease is too long", ErrInvalid)))
		k := hold(t, fakeLocker(t, s), "k")
		requireError(t, k.Extend(t.Context(), time.Hour), ErrInvalid)
		require.Equal(t, 1, s.count("extend"))
		releaseHeld(t, k)
	})
}

// The usual call, k.Extend(k.Context(), ttl), is canceled by the end of the lock, and must say so.
func TestExtendUnderTheLocksContextReportsItsEnd(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("extend", newGate(t).holdAndFail)
		k := hold(t, fakeLocker(t, s), "k")
		time.AfterFunc(time.Second, func() { _ = k.Release() })
		requireError(t, k.Extend(k.Context(), time.Minute), ErrNotHeld, ErrReleased)
	})
}

// The renewal of the other lock was due first, until the Extend.
func TestShortenedLockIsRenewedBeforeOthers(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("extend", newGate(t).holdReply)
		l := fakeLocker(t, s)
		other, k := hold(t, l, "other"), hold(t, l, "k", WithTTL(time.Minute))
		require.ErrorIs(t, k.Extend(timeoutAfter(t, 100*time.Millisecond), 3*time.Second), ErrUnavailable)
		staysHeld(t, 10*time.Second, k)
		releaseHeld(t, k, other)
	})
}
