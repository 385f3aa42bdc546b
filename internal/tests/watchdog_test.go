package tests

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
)

// Renewal errors are tried again with growing pauses until validity ends.
func TestRenewalErrorsAreRetried(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		boom := errors.New("BUSY Redis is busy running a script")
		s.inject("renew", failWith(boom))
		l := fakeLocker(t, s, WithTTL(30*time.Second))
		k := hold(t, l, "k")
		until := k.ValidUntil()
		expires(t, k)
		require.ErrorIs(t, k.Err(), boom, "the last failure stands behind it")
		calls := s.got("renew")
		require.Greater(t, len(calls), 4)
		require.Less(t, len(calls), 40)
		first, second := calls[1].at.Sub(calls[0].at), calls[2].at.Sub(calls[1].at)
		requireBetween(t, first, 10*time.Second/16, 10*time.Second/8+1)
		requireBetween(t, second, 10*time.Second/8, 10*time.Second/4+2)
		require.True(t, calls[len(calls)-1].at.Before(until))
		require.Less(t, until.Sub(calls[len(calls)-1].at), 100*time.Millisecond, "to the end")
		time.Sleep(time.Minute)
		require.Len(t, s.got("renew"), len(calls), "nothing after the end")
	})
}

// One error, or some, do not end the lock.
func TestRenewalHealsAfterErrors(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(3*time.Second))
		k := hold(t, l, "k")
		for range 50 {
			s.inject("renew", nextCalls(3, failWith(errors.New("LOADING"))))
			staysHeld(t, 10*time.Second, k)
		}
		require.NoError(t, k.Release())
	})
}

// A single lost renewal reply does not cost the lock: the next try goes out
// before validity ends. The abandoned one then fails at its own limit.
func TestLostRenewalReply(t *testing.T) {
	for name, late := range map[string]error{"fails late": errors.New("i/o timeout"), "succeeds late": nil} {
		t.Run(name, func(t *testing.T) {
			fakeBubble(t, func(t *testing.T, s *fakeStore) {
				s.inject("renew", func(c *fakeCall) error {
					if s.count("renew")%3 == 1 {
						<-c.ctx.Done()
						return late
					}
					return c.run()
				})
				l := fakeLocker(t, s, WithTTL(3*time.Second))
				k := hold(t, l, "k")
				for range 300 {
					staysHeld(t, 100*time.Millisecond, k)
				}
				require.NoError(t, k.Release())
			})
		})
	}
}

// A renewal that fails after an Extend was confirmed is nothing to worry about.
func TestRenewalFailsAfterExtend(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		g := newGate(t)
		s.inject("renew", nextCalls(1, g.holdAndFail))
		l := fakeLocker(t, s, WithTTL(3*time.Second))
		k := hold(t, l, "k")
		time.Sleep(1100 * time.Millisecond)
		require.NoError(t, k.Extend(t.Context(), 3*time.Second))
		g.open()
		staysHeld(t, 10*time.Second, k)
		require.NoError(t, k.Release())
	})
}

// The watchdog's goroutine is gone when no lock is held.
func TestWatchdogEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := fakeLocker(t, &fakeStore{})
		for range 3 {
			k := hold(t, l, "k")
			require.NotEmpty(t, lockerGoroutines())
			require.NoError(t, k.Release())
			idleSoon(t)
		}
	})
}

// 10,000 locks cost few calls, and all are renewed.
func TestManyLocks(t *testing.T) {
	for name, spread := range map[string]time.Duration{"at once": 0, "spread": 150 * time.Microsecond} {
		t.Run(name, func(t *testing.T) {
			fakeBubble(t, func(t *testing.T, s *fakeStore) {
				s.inject("renew", delayRequest(20*time.Millisecond))
				l := fakeLocker(t, s, WithTTL(3*time.Second))
				locks := make([]*Lock, rounds(10_000))
				for i := range locks {
					locks[i] = hold(t, l, fmt.Sprint(i))
					time.Sleep(spread)
				}
				time.Sleep(2 * time.Second) // settle down
				for range 4 {
					n := s.count("renew")
					time.Sleep(time.Second)
					require.LessOrEqual(t, s.count("renew")-n, 40)
				}
				for _, c := range s.got("renew") {
					require.LessOrEqual(t, c.keys, maxBatch)
				}
				for _, k := range locks {
					require.NoError(t, k.Err())
				}
			})
		})
	}
}

// A server that is down for a while must not be stormed: the retries of many
// locks share calls as well.
func TestManyLocksWhileServerIsDown(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		var down atomic.Bool
		s.inject("renew", func(c *fakeCall) error {
			if time.Sleep(time.Millisecond); down.Load() {
				return errDead
			}
			return c.run()
		})
		locks := held(t, fakeLocker(t, s, WithTTL(3*time.Second)), 2000)
		time.Sleep(5500 * time.Millisecond)
		down.Store(true)
		n := s.count("renew")
		time.Sleep(1500 * time.Millisecond)
		require.LessOrEqual(t, s.count("renew")-n, 200, "calls in 1.5 s, for 2000 keys in batches of up to 500")
		down.Store(false)
		staysHeld(t, 5*time.Second, locks...)
	})
}

// Each renewal counts from its own sending, so delays do not add up.
func TestRenewalsDoNotDrift(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("renew", delayReply(90*time.Millisecond))
		l := fakeLocker(t, s, WithTTL(3*time.Second))
		k := hold(t, l, "k")
		start := time.Now()
		for range 590 {
			staysHeld(t, time.Second, k)
			require.GreaterOrEqual(t, s.server.left("k"), 1800*time.Millisecond)
		}
		calls := s.got("renew")
		require.InDelta(t, 590, len(calls), 1)
		for i, c := range calls {
			require.Equal(t, time.Duration(i+1)*time.Second, c.at.Sub(start))
			require.Equal(t, 3*time.Second, c.TTL)
		}
	})
}

// A day in the life of a lock.
func TestOneDay(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithMaxHold(Unlimited))
		k := hold(t, l, "k")
		hours := shortOr(1, 24)
		staysHeld(t, time.Duration(hours)*time.Hour+time.Second, k)
		require.Equal(t, 360*hours, s.count("renew"))
		require.NoError(t, k.Release())
	})
}

// A lock that follows a loss has a renewal of its own.
func TestRenewalAfterLoss(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(2*time.Second))
		for range 5 {
			s.inject("renew", failWith(errDead))
			ends(hold(t, l, "k"))
			s.inject("renew", nil)
			k := hold(t, l, "k")
			for range 100 {
				time.Sleep(100 * time.Millisecond)
				require.Positive(t, s.server.left("k"))
			}
			require.NoError(t, k.Err())
			s.server.set("k", "", 0)
			ends(k)
		}
	})
}

// Renewals that hang for ever in a store that ignores contexts do not take the
// renewal away from locks that come after it has healed.
func TestRenewalAfterManyHang(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(2*time.Second))
		s.inject("renew", newGate(t).holdRequest)
		for i := range 2 * maxCalls {
			ends(hold(t, l, fmt.Sprint(i)))
		}
		s.inject("renew", nil)
		k := hold(t, l, "k")
		staysHeld(t, 10*time.Second, k)
	})
}

// A short TTL gives no hot loop.
func TestShortTTL(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		for _, ttl := range []time.Duration{10 * time.Millisecond, 11 * time.Millisecond, 100 * time.Millisecond} {
			n := s.count("renew")
			k := hold(t, l, "k", WithTTL(ttl))
			staysHeld(t, 2*time.Second, k)
			require.LessOrEqual(t, s.count("renew")-n, int(2*time.Second/(ttl/3))+1)
			require.NoError(t, k.Release())
		}
	})
}

// Settings belong to one acquisition.
func TestSettingsAreTheLocks(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		for i, ttl := range []time.Duration{time.Second, 500 * time.Millisecond, 3 * time.Second} {
			k := hold(t, l, "k", WithTTL(ttl))
			for range 50 {
				time.Sleep(ttl / 10)
				require.Positive(t, s.server.left("k"))
				require.LessOrEqual(t, s.server.left("k"), ttl)
			}
			require.NoError(t, k.Err(), i)
			require.NoError(t, k.Release())
			k = hold(t, l, "k", WithTTL(ttl), WithoutRenewal())
			ends(k)
			s.server.set("k", "", 0)
		}
	})
}

// Answers of two renewals that come in the wrong order do not move validity back.
func TestRenewalAnswersOutOfOrder(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		g := newGate(t)
		s.inject("renew", nextCalls(1, g.holdReply))
		l := fakeLocker(t, s, WithTTL(3*time.Second))
		k := hold(t, l, "k")
		time.Sleep(1600 * time.Millisecond)
		require.Equal(t, 2, s.count("renew"))
		until := k.ValidUntil()
		g.open()
		synctest.Wait()
		require.Equal(t, until, k.ValidUntil())
	})
}

// While replies come late, a second request would double the load. But one that stays missing is still repeated.
func TestLateRenewalsOfManyLocksAreNotDoubled(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("renew", delayReply(700*time.Millisecond))
		locks := held(t, fakeLocker(t, s, WithTTL(3*time.Second)), maxBatch)
		time.Sleep(1100 * time.Millisecond)
		s.inject("renew", nextCalls(1, newGate(t).holdReply))
		time.Sleep(time.Second)
		require.Equal(t, 2, s.count("renew"))
		time.Sleep(400 * time.Millisecond)
		require.Equal(t, 3, s.count("renew"))
		releaseHeld(t, locks...)
	})
}

// splittingStore is a [store.Sharder] that leaves the answer to a function.
type splittingStore struct {
	*fakeStore
	shards func() [][]int
}

func (s splittingStore) Shards(context.Context, []Lease) [][]int { return s.shards() }

func TestLocksAreRenewedIfTheStoreCannotTellTheirServers(t *testing.T) {
	for name, shards := range map[string]func() [][]int{
		"no shards": func() [][]int { return nil },
		"a panic":   func() [][]int { panic("no layout") },
		"a bad one": func() [][]int { return [][]int{{0}, {7}} },
	} {
		t.Run(name, func(t *testing.T) {
			fakeBubble(t, func(t *testing.T, s *fakeStore) {
				locks := held(t, fakeLocker(t, splittingStore{s, shards}), 2)
				staysHeld(t, time.Minute, locks...)
				require.Equal(t, 2, s.got("renew")[0].keys)
				releaseHeld(t, locks...)
			})
		})
	}
}

// Each server's call counts toward the limit, so no renewal is repeated while all of these hang.
func TestRenewalsInFlightAreLimited(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		oneEach := make([][]int, maxCalls)
		for i := range oneEach {
			oneEach[i] = []int{i}
		}
		g := newGate(t)
		s.inject("renew", g.holdReply)
		locks := held(t, fakeLocker(t, splittingStore{s, func() [][]int { return oneEach }}), maxCalls)
		time.Sleep(defaultTTL * 2 / 3)
		require.Equal(t, maxCalls, s.count("renew"))
		g.open()
		releaseHeld(t, locks...)
	})
}
