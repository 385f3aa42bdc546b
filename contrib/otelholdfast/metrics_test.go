package otelholdfast_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/otelholdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

func TestWaitsAndHolds(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		first := s.hold(t.Context(), "order:1")
		granted := make(chan *holdfast.Lock)
		go func() { granted <- s.hold(t.Context(), "order:1") }() // ends with the release of first
		_, err := s.Acquire(t.Context(), "order:1", holdfast.WithWait(2*time.Second), holdfast.WithObserver(holdfast.Observer{}))
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
		require.Equal(t, map[string]float64{"exclusive order": 1}, s.values("holdfast.lock.waiting"))
		require.Equal(t, map[string]float64{"exclusive order": 1}, s.values("holdfast.lock.held"))

		time.Sleep(time.Second)
		require.NoError(t, first.Release())
		require.NoError(t, (<-granted).Release())
		require.Equal(t, map[string]float64{"exclusive order": 0}, s.values("holdfast.lock.waiting"))
		require.Equal(t, map[string]float64{"exclusive order": 0}, s.values("holdfast.lock.held"))
		require.Equal(t, map[string]float64{"exclusive order acquired": 3, "exclusive order busy": 2}, s.values("holdfast.lock.wait.duration"))
		require.Equal(t, map[string]float64{"exclusive order released": 3}, s.values("holdfast.lock.hold.duration"))
	})
}

func TestOutcomesOfWaits(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		k := s.hold(t.Context(), "a:1")
		_, err := s.Acquire(k.Context(), "a:1", holdfast.WithLimit(2))
		require.ErrorIs(t, err, holdfast.ErrDeadlock)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		_, err = s.Acquire(ctx, "a:1", holdfast.Shared())
		require.ErrorIs(t, err, context.Canceled)
		s.server.Refuse(errors.New("LOADING"))
		_, err = s.TryAcquire(t.Context(), "b:1")
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		s.server.Answer()
		require.ErrorContains(t, s.Close(), "has not released")
		_, err = s.TryAcquire(t.Context(), "c:1")
		require.ErrorIs(t, err, holdfast.ErrClosed)

		require.ElementsMatch(t, []string{"exclusive a acquired", "limit a deadlock", "shared a canceled", "exclusive b unavailable", "exclusive c closed"},
			slices.Collect(maps.Keys(s.values("holdfast.lock.wait.duration"))))
		require.Contains(t, s.values("holdfast.lock.hold.duration"), "exclusive a closed")
	})
}

func TestOutcomeWhenTheCallerHangsUp(t *testing.T) {
	for name, test := range map[string]struct {
		prepare  func(service)
		patience time.Duration
		want     string
	}{
		"the store refuses":    {func(s service) { s.server.Refuse(errors.New("LOADING")) }, 200 * time.Millisecond, "unavailable"},
		"the store hangs":      {func(s service) { s.server.Hang() }, 300 * time.Millisecond, "unavailable"},
		"a reply is in flight": {func(s service) { s.server.Hang() }, 100 * time.Millisecond, "canceled"},
		"the key is busy":      {func(s service) { s.hold(s.t.Context(), "order:1") }, time.Minute, "canceled"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s service) {
				test.prepare(s)
				defer s.server.Answer()
				ctx, hangUp := context.WithCancel(t.Context())
				time.AfterFunc(test.patience, hangUp)
				_, err := s.Acquire(ctx, "order:1")
				require.ErrorIs(t, err, context.Canceled)
				require.Contains(t, s.values("holdfast.lock.wait.duration"), "exclusive order "+test.want)
			})
		})
	}
}

// The first call spends the caller's time on a store that hangs. The second begins too late to learn anything of the store.
func TestOutcomeWhenTheDeadlineHasPassed(t *testing.T) {
	work := func(context.Context) error { return nil }
	for name, call := range map[string]func(ctx context.Context, s service, key string) error{
		"Do": func(ctx context.Context, s service, key string) error { return s.Do(ctx, key, work) },
		"WithoutCancel": func(ctx context.Context, s service, key string) error {
			return s.Do(ctx, key, work, holdfast.WithoutCancel())
		},
		"DoAll": func(ctx context.Context, s service, key string) error {
			return s.DoAll(ctx, []string{key + ":1", key + ":2"}, work)
		},
		"a job": func(ctx context.Context, s service, key string) error {
			return s.Do(ctx, key, work, holdfast.EachTick(time.Hour))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, s service) {
				s.server.Hang()
				defer s.server.Answer()
				// However little time a call had, it must not hide an outage.
				ctx, cancel := context.WithTimeout(t.Context(), 500*time.Microsecond)
				defer cancel()
				for _, key := range []string{"first:1", "second:1"} {
					err := call(ctx, s, key)
					require.ErrorIs(t, err, holdfast.ErrUnavailable)
					require.ErrorIs(t, err, context.DeadlineExceeded)
				}
				require.Equal(t, "unavailable", attributeOf(s.span("holdfast.wait first"), "holdfast.outcome"))
				require.Equal(t, "canceled", attributeOf(s.span("holdfast.wait second"), "holdfast.outcome"))
			})
		})
	}
}

func TestLeaseLeftWarnsBeforeALoss(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		s.hold(t.Context(), "order:1", holdfast.WithTTL(30*time.Second), holdfast.WithDrift(0, 0)) // valid for 27 s
		time.Sleep(11 * time.Second)
		require.InDelta(t, 17, s.values("holdfast.lease.left")["exclusive order"], 0.01)
		require.InDelta(t, 17.0/30, s.values("holdfast.lease.left_share")["exclusive order"], 0.01)

		s.server.Hang()
		time.Sleep(24 * time.Second) // until 2 s before the end of its validity
		s.server.Answer()
		synctest.Wait()
		require.Greater(t, s.values("holdfast.lease.left")["exclusive order"], 17+1.99)
		require.Zero(t, s.values("holdfast.lock.losses")["exclusive order expired"])

		s.server.Hang()
		time.Sleep(time.Minute)
		s.server.Answer()
		losses := s.values("holdfast.lock.losses")
		require.Equal(t, 1.0, losses["exclusive order expired"])
		require.Contains(t, losses, "exclusive order broken", "a counter exists before its first increase")
		require.Equal(t, map[string]float64{"exclusive order": 0}, s.values("holdfast.lock.held"))
	})
}

func TestLimitOfTheHoldIsNoLateRenewal(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		s.hold(t.Context(), "order:1", holdfast.WithMaxHold(15*time.Second))
		time.Sleep(12 * time.Second)
		require.Empty(t, s.values("holdfast.lease.left_share"))
	})
}

func TestEachOfSeveralKeysHasItsOwnWait(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		busy := s.hold(t.Context(), "a:1")
		time.AfterFunc(5*time.Second, func() { _ = busy.Release() })
		require.NoError(t, s.DoAll(t.Context(), []string{"a:1", "b:1"}, func(context.Context) error { return nil }))
		require.Equal(t, map[string]float64{"exclusive a acquired": 5, "exclusive b acquired": 0}, s.values("holdfast.lock.wait.duration"))
	})
}

func TestCallersOfFillAreWaiting(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		var filled atomic.Bool
		load := func(context.Context) (int, bool, error) { return 7, filled.Load(), nil }
		for range 20 {
			go holdfast.Fill(t.Context(), s.Locker, "fill:1", load, func(context.Context) (int, error) { //nolint:errcheck // ends with the value
				time.Sleep(time.Second)
				filled.Store(true)
				return 7, nil
			})
		}
		synctest.Wait()
		require.Equal(t, map[string]float64{"exclusive fill": 19}, s.values("holdfast.lock.waiting"))
		time.Sleep(2 * time.Second)
		require.Equal(t, map[string]float64{"exclusive fill": 0}, s.values("holdfast.lock.waiting"))
	})
}

func TestLeader(t *testing.T) {
	inBubble(t, func(t *testing.T, first service) {
		second := newService(t, first.server)
		lead := func(s service) context.CancelFunc {
			ctx, cancel := context.WithCancel(t.Context())
			go s.Lead(ctx, "scheduler", func(ctx context.Context) error { <-ctx.Done(); return nil }) //nolint:errcheck // ends with ctx
			synctest.Wait()
			return cancel
		}
		stopFirst, stopSecond := lead(first), lead(second)
		defer stopSecond()
		require.Equal(t, map[string]float64{"scheduler": 1}, first.values("holdfast.leader"))
		require.Equal(t, map[string]float64{"scheduler": 0}, second.values("holdfast.leader"))
		stopFirst()
		time.Sleep(4 * time.Second) // The key of an interrupted leader stays for three seconds.
		require.Empty(t, first.values("holdfast.leader"), "it is no candidate any more")
		require.Equal(t, map[string]float64{"scheduler": 1}, second.values("holdfast.leader"))
	})
}

func TestJobs(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		run := func(s service, key string, result error) {
			_ = s.Do(t.Context(), key, func(context.Context) error { return result }, holdfast.EachTick(time.Hour))
		}
		now := func() float64 { return float64(time.Now().Unix()) }
		run(s, "report", errors.New("failed"))
		require.Equal(t, map[string]float64{"report": 0}, s.values("holdfast.job.last_success"))
		for range 3 {
			time.Sleep(time.Hour)
			run(s, "report", nil)
			run(s, "sync:a", nil)
			run(s, "sync:b", nil)
		}
		success := now()
		require.Equal(t, map[string]float64{"job report": 0, "job sync": 0}, s.values("holdfast.lock.held"), "no series for each tick")

		restarted := newService(t, s.server)
		run(restarted, "report", nil)
		require.Equal(t, map[string]float64{"report": success}, restarted.values("holdfast.job.last_success"), "of another replica")
		require.Contains(t, restarted.values("holdfast.lock.wait.duration"), "job report skipped")

		time.Sleep(time.Hour)
		run(s, "report", nil)
		run(s, "sync:a", errors.New("failed"))
		run(s, "sync:b", nil)
		require.Equal(t, map[string]float64{"report": now(), "sync": success}, s.values("holdfast.job.last_success"))
	})
}

func TestJobsOfSeveralInstruments(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		other, server := holdfasttest.New(otelholdfast.Instrument(otelholdfast.WithMeterProvider(s.meters)))
		defer other.Close()
		nothing, hourly := func(context.Context) error { return nil }, holdfast.EachTick(time.Hour)
		require.NoError(t, other.Do(t.Context(), "backup", nothing, hourly))
		server.Refuse(errors.New("WRONGPASS"))
		for _, key := range []string{"backup", "report", "sync:a"} {
			require.ErrorIs(t, other.Do(t.Context(), key, nothing, hourly), holdfast.ErrUnavailable)
		}
		require.NoError(t, s.Do(t.Context(), "sync:b", nothing, hourly))
		require.Equal(t, map[string]float64{"backup": float64(time.Now().Unix()), "report": 0, "sync": 0}, s.values("holdfast.job.last_success"))
		require.NotEmpty(t, s.span("holdfast.hold sync").InstrumentationScope().Version)
	})
}

// nameOf returns the name under which a lock of key is reported.
func nameOf(t *testing.T, key string, opts ...otelholdfast.Option) (name string) {
	inBubble(t, func(t *testing.T, s service) {
		require.NoError(t, s.hold(t.Context(), key).Release())
		held := s.values("holdfast.lock.held")
		require.Len(t, held, 1)
		for series, n := range held {
			require.Zero(t, n)
			name = strings.TrimPrefix(series, "exclusive ")
		}
	}, opts...)
	return name
}

func TestNames(t *testing.T) {
	for key, want := range map[string]string{
		"order:7:item:1":                     "order",
		"/orders/7":                          "orders",
		"{order:7}:payment":                  "order",
		"{carts}:7":                          "carts",
		"alice@example.com":                  "other",
		":":                                  "other",
		"a\xffb:1":                           "a?b",
		"x" + strings.Repeat("я", 99) + ":1": "x" + strings.Repeat("я", 31),
	} {
		require.Equal(t, want, nameOf(t, key), key)
	}
	second := otelholdfast.WithName(func(key string) string { return strings.Split(key, ":")[1] })
	require.Equal(t, "cart", nameOf(t, "tenant7:cart:1", second))
	require.Equal(t, "other", nameOf(t, "panics", second))
}

func TestLockersThatShareAnInstrumentShareItsNames(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		for i := range 300 {
			tenant := s.server.Locker(s.option)
			require.NoError(t, tenant.Do(t.Context(), fmt.Sprintf("%d:order", i), func(context.Context) error { return nil }))
			require.NoError(t, tenant.Close())
		}
		require.Len(t, s.values("holdfast.lock.held"), 100+1)
	})
}

func TestNamesAreCapped(t *testing.T) {
	inBubble(t, func(t *testing.T, s service) {
		for i := range 500 {
			s.hold(t.Context(), fmt.Sprintf("%d:order", i))
		}
		require.NoError(t, s.Do(t.Context(), "report", func(context.Context) error { return nil }, holdfast.EachTick(time.Hour)))
		held := s.values("holdfast.lock.held")
		require.Len(t, held, 100+2)
		require.Equal(t, 400.0, held["exclusive other"])
		require.Contains(t, held, "job report")
	})
}
