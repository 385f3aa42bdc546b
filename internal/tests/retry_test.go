package tests

import (
	"context"
	"maps"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/lua"
)

const cleanupWait = 100 * time.Millisecond // how long a refused call waits to leave the queue

// sourceDownFor returns a source of tokens that calls fail for a time.
func sourceDownFor(d time.Duration, fail func(context.Context) error) Option {
	end := time.Now().Add(d)
	return WithFencing(sourceFunc(func(ctx context.Context, _ string) (fencing.Token, error) {
		if time.Now().Before(end) {
			return 0, fail(ctx)
		}
		return 1, nil
	}))
}

func refuseToken(context.Context) error { return errDead }

func TestSourceIsRetriedWithinTheWait(t *testing.T) {
	calls := maps.Clone(waitingCalls)
	calls["EachTick"] = func(ctx context.Context, l *Locker, opts ...Option) error {
		return l.Do(ctx, "k", noWork, append(opts, EachTick(time.Hour))...)
	}
	busy := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	for name, call := range calls {
		for fault, fail := range map[string]func(context.Context) error{"busy": busy, "restarting": refuseToken} {
			t.Run(name+" "+fault, func(t *testing.T) {
				bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
					l, start := memLocker(t, m, sourceDownFor(20*time.Second, fail), WithMaxHold(6*time.Second)), time.Now()
					requireError(t, call(t.Context(), l, WithWait(7*time.Second)), ErrUnavailable, "source of tokens")
					require.Equal(t, 7*time.Second, time.Since(start).Truncate(time.Second))
					time.Sleep(time.Second)
					require.NoError(t, call(t.Context(), l, WithWait(time.Minute)))
				})
			})
		}
	}
}

// A caller gets several turns or none, and the last turn is cut short.
func TestOutageOfASourceIsNoContention(t *testing.T) {
	slowRefusal := func(ctx context.Context) error {
		select {
		case <-time.After(300 * time.Millisecond):
			return errDead
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for name, c := range map[string]struct {
		processes, callers int
		opts               []Option
	}{
		"alone":            {1, 1, nil},
		"a long queue":     {1, 30, nil},
		"processes":        {4, 1, nil},
		"a job":            {1, 1, []Option{OnSchedule(eachMidnight{})}},
		"a job's replicas": {4, 1, []Option{OnSchedule(eachMidnight{})}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				var results []<-chan error
				for range c.processes {
					l := memLocker(t, m, sourceDownFor(time.Hour, slowRefusal), WithWait(2*time.Second))
					for range c.callers {
						results = append(results, inBackground(func() error { return l.Do(t.Context(), "k", noWork, c.opts...) }))
					}
				}
				for _, result := range results {
					err := <-result
					require.ErrorIs(t, err, ErrUnavailable)
					require.ErrorIs(t, err, errDead)
					require.NotErrorIs(t, err, ErrNotAcquired)
				}
			})
		})
	}
}

// The wait of each caller ends before the first draw has timed out.
func TestSilentSourceIsNoContention(t *testing.T) {
	silence := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, sourceDownFor(time.Hour, silence), WithWait(3*time.Second))
		var results []<-chan outcome
		for range 10 {
			results = append(results, acquiring(t.Context(), l, "k"))
		}
		time.Sleep(time.Millisecond)
		acquire(t.Context(), l, "k", WithWait(500*time.Millisecond)).fails(t, ErrNotAcquired) // too brief to tell
		results = append(results, acquiring(t.Context(), l, "k", WithWait(2*time.Second)))
		for _, result := range results {
			requireError(t, (<-result).err, ErrUnavailable, "source of tokens")
		}
	})
}

// One draw fails, and then another process gets its token and keeps the lock.
func TestSourceIsBlamedForTenSeconds(t *testing.T) {
	job := []Option{OnSchedule(eachMidnight{})}
	for name, c := range map[string]struct {
		wait time.Duration
		opts []Option
		want error
	}{
		"a lock, soon":  {9 * time.Second, nil, ErrUnavailable},
		"a lock, later": {11 * time.Second, nil, ErrNotAcquired},
		"a job, soon":   {9 * time.Second, job, ErrUnavailable},
		"a job, later":  {11 * time.Second, job, ErrTickSkipped},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				lockers := memLockers(t, m, 2, sourceDownFor(time.Millisecond, refuseToken), WithWait(c.wait))
				unlucky := inBackground(func() error { return lockers[0].Do(t.Context(), "k", noWork, c.opts...) })
				time.Sleep(time.Millisecond)
				require.NoError(t, lockers[1].Do(t.Context(), "k", func(context.Context) error {
					require.ErrorIs(t, <-unlucky, c.want)
					return nil
				}, c.opts...))
			})
		})
	}
}

func TestHolderAfterAnOutageOfASourceIsContention(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, sourceDownFor(time.Millisecond, refuseToken), WithWait(time.Second))
		first := acquiring(t.Context(), l, "k")
		time.Sleep(time.Millisecond)
		hold(t, l, "k")
		(<-first).fails(t, ErrNotAcquired)
	})
}

// The first grant has written the labels, and they were deleted with it. The second comes from the queue, which writes none.
func TestLabelsOutlastARetryOfTheSource(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, labels := memLocker(t, m), map[string]string{"a": "b"}
		got := acquiring(t.Context(), l, "k", sourceDownFor(time.Millisecond, refuseToken), WithWait(time.Minute), WithLabels(labels))
		time.Sleep(time.Millisecond)
		rival := hold(t, memLocker(t, m), "k")
		time.Sleep(5 * time.Second)
		k := handOver(t, rival, got, slack)
		time.Sleep(slack)
		require.Equal(t, labels, infoOf(t, l, "k").Labels)
		releaseHeld(t, k)
	})
}

// Only the first owner value needs a cleanup. Each request of the second has had its reply.
func TestLockIsReleasedOnceAfterARetryOfTheSource(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		k := hold(t, fakeLocker(t, s), "k", sourceDownFor(time.Millisecond, refuseToken), WithWait(time.Minute))
		time.Sleep(time.Minute)
		before := s.count("release")
		releaseHeld(t, k)
		time.Sleep(time.Minute)
		require.Equal(t, before+1, s.count("release"))
	})
}

func TestFailingSourceBlocksNoOtherProcess(t *testing.T) {
	for name, call := range waitingCalls {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				sick := memLocker(t, m, sourceDownFor(time.Hour, refuseToken))
				failed := inBackground(func() error { return call(t.Context(), sick, WithWait(5*time.Second)) })
				time.Sleep(time.Second)
				require.NoError(t, call(t.Context(), memLocker(t, m, WithFencing(&counting{})), WithWait(time.Second)))
				require.Error(t, <-failed)
			})
		})
	}
}

func TestBrokenSourceIsNotRetried(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithWait(time.Minute))
		for key, fail := range map[string]func(context.Context) error{
			"zero":  noWork,
			"panic": func(context.Context) error { panic("no database") },
		} {
			acquire(t.Context(), l, key, sourceDownFor(time.Hour, fail)).after(t, 0).fails(t, ErrUnavailable)
		}
	})
}

func TestRefusedCallHasLeftTheQueue(t *testing.T) {
	for name, call := range waitingCalls {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				var server holdfasttest.Server
				for holder, l := range map[*Locker]*Locker{
					memLocker(t, m):                intercepted(t, m, delayScript(lua.Release, 10*time.Millisecond)),
					closeAtEnd(t, server.Locker()): closeAtEnd(t, server.Locker()),
				} {
					k := hold(t, holder, "k")
					require.ErrorIs(t, call(t.Context(), l, WithWait(time.Second)), ErrNotAcquired)
					require.Empty(t, infoOf(t, holder, "k").Waiters)
					require.ErrorIs(t, call(timeoutAfter(t, time.Second), l, WithWait(time.Hour)), ErrNotAcquired)
					require.Empty(t, infoOf(t, holder, "k").Waiters)
					releaseHeld(t, k)
				}
			})
		})
	}
}

func TestSlowStoreDelaysARefusalBriefly(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		hold(t, memLocker(t, m), "k")
		l := intercepted(t, m, delayScript(lua.Release, time.Second))
		hold(t, l, "first") // which checks that the server runs this script
		acquire(t.Context(), l, "k", WithWait(time.Second)).after(t, time.Second+cleanupWait).fails(t, ErrNotAcquired)
	})
}

func TestShutdownEndsTheRetriesOfASource(t *testing.T) {
	for name, opts := range map[string][]Option{"a lock": nil, "a job": {OnSchedule(eachMidnight{})}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				log, logger := newLogLines()
				l := memLocker(t, m, logger, sourceDownFor(time.Hour, refuseToken), WithWait(time.Minute))
				result := inBackground(func() error { return l.Do(t.Context(), "k", noWork, opts...) })
				synctest.Sleep(5 * time.Second)
				requireLogged(t, log, errDead.Error())
				require.NoError(t, l.Shutdown(t.Context()))
				requireError(t, <-result, ErrClosed)
			})
		})
	}
}

// The caller leaves during a draw, or during the pause after one.
func TestJobWhoseSourceFailsNamesItsCallersCancellation(t *testing.T) {
	silence := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	for _, fail := range []func(context.Context) error{refuseToken, silence} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			l := memLocker(t, m, sourceDownFor(time.Hour, fail), WithWait(time.Minute))
			err := l.Do(cancelledAfter(t, 2*time.Second), "k", noWork, OnSchedule(eachMidnight{}))
			requireError(t, err, ErrUnavailable, context.Canceled, "source of tokens")
			require.Equal(t, 1, strings.Count(err.Error(), errCause.Error()), err)
		})
	}
}
