package tests

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/memstore"
)

// keptFor returns for how much longer a key stays after its release, or 0 if it is free.
func keptFor(t *testing.T, l *Locker, key string) time.Duration {
	t.Helper()
	info := infoOf(t, l, key)
	if info.Free() {
		return 0
	}
	require.True(t, info.Holders[0].Kept)
	return info.TTL
}

// cleaningUp returns work that returns d after it was canceled.
func cleaningUp(d time.Duration) work {
	return func(ctx context.Context) error {
		defer time.Sleep(d)
		return canceledWork(ctx)
	}
}

// failingAfter returns work that returns err after d.
func failingAfter(d time.Duration, err error) work {
	return func(context.Context) error {
		time.Sleep(d)
		return err
	}
}

func TestHoldCountsFromTheInterruption(t *testing.T) {
	eachUse(t, func(t *testing.T, run use, l *Locker, _ *holdfasttest.Server) {
		for key, c := range map[string]struct {
			opts          []Option
			cleanUp, kept time.Duration
		}{
			"at once":       {nil, 0, defaultHold},
			"a second":      {nil, time.Second, defaultHold - time.Second},
			"past the hold": {nil, defaultHold, 0},
			"a long hold":   {[]Option{WithHoldAfterCancel(time.Minute)}, time.Second, 59 * time.Second},
			"no hold":       {[]Option{WithHoldAfterCancel(0)}, 0, 0},
			"a short TTL":   {[]Option{WithTTL(time.Second)}, 0, defaultHold},
		} {
			for _, delay := range []time.Duration{0, time.Second} {
				key := fmt.Sprint(key, delay, ".")
				require.Error(t, run(cancelledAfter(t, time.Second), l, key, cleaningUp(c.cleanUp), append(c.opts, WithCancelDelay(delay))...))
				require.Equal(t, c.kept, keptFor(t, l, key), key)
			}
		}
	}, handleUses, functionUses)
}

func TestHoldAfterTheHolderGaveUp(t *testing.T) {
	eachUse(t, func(t *testing.T, run use, l *Locker, _ *holdfasttest.Server) {
		failedWait := errors.Join(ErrNotAcquired, context.DeadlineExceeded)
		for key, c := range map[string]struct {
			fn   work
			kept time.Duration
		}{
			"at once":       {failingAfter(0, context.Canceled), 100 * time.Millisecond},
			"soon":          {failingAfter(200*time.Millisecond, fmt.Errorf("query: %w", context.DeadlineExceeded)), 600 * time.Millisecond},
			"late":          {failingAfter(time.Minute, os.ErrDeadlineExceeded), defaultHold},
			"a failed wait": {failingAfter(time.Second, failedWait), 0},
			"another error": {failingAfter(time.Second, errCause), 0},
			"a success":     {failingAfter(time.Second, nil), 0},
		} {
			_ = run(t.Context(), l, key, c.fn)
			require.Equal(t, c.kept, keptFor(t, l, key), key)
		}
		_ = run(t.Context(), l, "option", failingAfter(0, context.Canceled), WithHoldAfterCancel(time.Minute))
		require.Equal(t, time.Minute, keptFor(t, l, "option"))

		outer := hold(t, l, "outer")
		time.AfterFunc(200*time.Millisecond, func() { assert.NoError(t, outer.Release()) })
		_ = run(outer.Context(), l, "inner", cleaningUp(100*time.Millisecond))
		require.Equal(t, 500*time.Millisecond, keptFor(t, l, "inner"))
		require.Zero(t, keptFor(t, l, "outer"))
	}, functionUses)
}

func TestWhoGetsNoHold(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		for key, kind := range map[string]Option{"reader": Shared(), "permit": WithLimit(2)} {
			require.Error(t, l.Do(request(t), key, canceledWork, kind))
			require.Zero(t, keptFor(t, l, key))
			require.Error(t, l.Do(request(t), key, canceledWork, kind, WithHoldAfterCancel(time.Second)))
			require.Equal(t, time.Second, keptFor(t, l, key))
		}

		hold(t, l, "z")
		require.ErrorIs(t, l.DoAll(request(t), []string{"unused", "z"}, noWork, WithCancelDelay(0)), ErrNotAcquired)
		require.Zero(t, keptFor(t, l, "unused"))

		// The holder has released the first of its locks itself, which cancels the second.
		all, err := l.AcquireAll(t.Context(), []string{"a", "b"})
		require.NoError(t, err)
		require.NoError(t, all.Lock("a").Release())
		require.NoError(t, all.Lock("b").Release())
		require.Zero(t, keptFor(t, l, "b"))

		// A job's caller leaves between the grant and the function.
		caller, cancel := context.WithCancel(t.Context())
		leave := WithObserver(Observer{HoldStarted: func(ctx context.Context, _ LockEvent) context.Context { cancel(); return ctx }})
		require.ErrorIs(t, l.Do(caller, "job", canceledWork, OnSchedule(daily), WithCancelDelay(0), leave), context.Canceled)
		require.Zero(t, keptFor(t, l, "job"))
	})
}

// A job whose caller leaves between the grant and the function has written nothing. Once the function has begun, it may have.
func TestJobKeepsTheOuterKeyOnlyAfterItHasBegun(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		outer := hold(t, l, "outer")
		caller, cancel := context.WithCancel(outer.Context())
		leave := WithObserver(Observer{HoldStarted: func(ctx context.Context, _ LockEvent) context.Context { cancel(); return ctx }})
		require.ErrorIs(t, l.Do(caller, "job", canceledWork, OnSchedule(daily), WithCancelDelay(0), leave), context.Canceled)
		require.NoError(t, outer.Release())
		require.Zero(t, keptFor(t, l, "outer"))

		outer = hold(t, l, "outer")
		caller, cancel = context.WithTimeout(outer.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, l.Do(caller, "job", canceledWork, OnSchedule(daily), WithCancelDelay(0)), context.DeadlineExceeded)
		require.NoError(t, outer.Release())
		require.Equal(t, defaultHold, keptFor(t, l, "outer"))
	})
}

// The caller leaves after the job's last request, when nothing keeps the function from beginning any more.
func TestJobThatBeginsCanceledKeepsTheOuterKey(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		require.NoError(t, l.Do(t.Context(), "job", noWork, OnSchedule(daily)))
		time.Sleep(72 * time.Hour) // The warning of the missed ticks comes just before the function.
		outer := hold(t, l, "outer")
		caller, cancel := context.WithCancel(outer.Context())
		leave := WithObserver(Observer{JobWarned: func(JobWarning) { cancel(); synctest.Wait() }})
		require.ErrorIs(t, l.Do(caller, "job", func(ctx context.Context) error {
			require.NoError(t, outer.Release())
			return ctx.Err()
		}, OnSchedule(daily), WithCancelDelay(0), leave), context.Canceled)
		require.Equal(t, defaultHold, keptFor(t, l, "outer"))
	})
}

func TestReentrantJobThatNeverBeginsKeepsNoKey(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		root := hold(t, l, "job")
		caller, cancel := context.WithCancel(root.Context())
		leave := WithObserver(Observer{WaitEnded: func(context.Context, WaitEnd) { cancel(); synctest.Wait() }})
		require.ErrorIs(t, l.Do(caller, "job", noWork, OnSchedule(daily), Reentrant(), WithCancelDelay(0), leave), context.Canceled)
		require.NoError(t, root.Release())
		require.Zero(t, keptFor(t, l, "job"))
	})
}

// The work under several keys has one context, so the loss of any of them interrupts the writes under all.
func TestLossOfOneKeyKeepsTheOthers(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, keys := memLocker(t, m), []string{"a", "b", "c", "d", "e", "f", "g", "h", "lost", "z"}
		require.ErrorIs(t, l.DoAll(t.Context(), keys, func(ctx context.Context) error {
			m.Del("lost")
			return canceledWork(ctx)
		}), ErrLost)
		require.Equal(t, defaultHold, keptFor(t, l, "a"))
		require.Equal(t, defaultHold, keptFor(t, l, "z"))
	})
}

// A driver copies the deadline to its socket, and can give up before the context is canceled, or while it is. The scheduler
// decides that, so each scene is played many times.
func TestPassedDeadlineIsAnInterruption(t *testing.T) {
	const rounds = 200
	untilDeadline := func(ctx context.Context) error {
		deadline, _ := ctx.Deadline()
		return failingAfter(time.Until(deadline), errCause)(ctx)
	}
	for name, scene := range map[string]func(t *testing.T, l *Locker, key string){
		"Do": func(t *testing.T, l *Locker, key string) {
			require.Error(t, l.Do(request(t), key, untilDeadline))
		},
		"DoAll": func(t *testing.T, l *Locker, key string) {
			require.Error(t, l.DoAll(request(t), []string{"first", key}, untilDeadline))
			require.Equal(t, defaultHold, keptFor(t, l, "first"))
		},
		"the fixed lease of another key": func(t *testing.T, l *Locker, key string) {
			all, err := l.AcquireAll(t.Context(), []string{"first", key}, WithoutRenewal())
			require.NoError(t, err)
			require.NoError(t, all.Lock(key).Extend(t.Context(), time.Hour))
			require.Error(t, untilDeadline(all.Context()))
			require.NoError(t, all.Release())
		},
		"the fixed lease of a key that is released first": func(t *testing.T, l *Locker, key string) {
			all, err := l.AcquireAll(t.Context(), []string{key, "last"}, WithoutRenewal())
			require.NoError(t, err)
			require.NoError(t, all.Lock(key).Extend(t.Context(), time.Hour))
			require.Error(t, untilDeadline(all.Context()))
			require.NoError(t, all.Lock("last").Release())
			require.NoError(t, all.Lock(key).Release())
		},
	} {
		t.Run(name, func(t *testing.T) {
			for range rounds {
				inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
					scene(t, l, "k")
					require.Equal(t, defaultHold, keptFor(t, l, "k"))
				})
			}
		})
	}
}

// The fixed lease of a later key was released in time, so its end does not interrupt the work under the earlier one.
func TestReleasedKeyKeepsNoOthers(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		all, err := l.AcquireAll(t.Context(), []string{"a", "b"}, WithoutRenewal())
		require.NoError(t, err)
		require.NoError(t, all.Lock("a").Extend(t.Context(), time.Hour))
		require.NoError(t, all.Lock("b").Release())
		time.Sleep(time.Until(all.Lock("b").ValidUntil()))
		require.NoError(t, all.Lock("a").Err())
		_ = all.Release() // It reports that b is not held.
		require.Zero(t, keptFor(t, l, "a"))
	})
}

func TestGrantKeepsTheLatestHoldOfItsLocks(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, _ *holdfasttest.Server) {
		root := hold(t, l, "k", WithHoldAfterCancel(time.Minute))
		for range 2 {
			caller, cancel := context.WithTimeout(root.Context(), time.Second)
			require.Error(t, l.Do(caller, "k", canceledWork, Reentrant(), WithCancelDelay(0), WithHoldAfterCancel(0)))
			cancel()
		}
		require.NoError(t, l.Do(root.Context(), "k", lasting(time.Second), Reentrant()))
		require.NoError(t, root.Release())
		require.Equal(t, 59*time.Second, keptFor(t, l, "k"))
		require.ErrorIs(t, root.Release(), ErrNotHeld)
		require.Equal(t, 59*time.Second, keptFor(t, l, "k"))
	})
}

func TestHoldOutlastsAFailedRelease(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
		k := holdIn(t, cancelledAfter(t, time.Second), l, "k", WithCancelDelay(0), WithHoldAfterCancel(20*time.Second))
		ends(k)
		end := time.Now().Add(20 * time.Second)
		server.Refuse(errDead)
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		server.Answer()
		time.Sleep(2 * time.Second)
		require.Equal(t, time.Until(end), keptFor(t, l, "k"))
	})
}

func TestKeptKeyDoesNotSkipAJob(t *testing.T) {
	forTick := func() Option { return ForTick(time.Now().Truncate(time.Hour)) }
	onSchedule := func() Option { return OnSchedule(daily) }
	for name, c := range map[string]struct{ first, next func() Option }{
		"ForTick":                  {forTick, forTick},
		"OnSchedule":               {onSchedule, onSchedule},
		"ForTick, then OnSchedule": {forTick, onSchedule},
	} {
		for _, wait := range []time.Duration{0, time.Second, time.Minute} {
			t.Run(fmt.Sprint(name, wait), func(t *testing.T) {
				bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
					first, next := memLocker(t, m), memLocker(t, m, WithWait(wait))
					time.AfterFunc(time.Second, func() { assert.NoError(t, first.Close()) })
					require.ErrorIs(t, first.Do(t.Context(), "job", canceledWork, c.first()), ErrClosed)
					start := time.Now()
					require.NoError(t, next.Do(t.Context(), "job", noWork, c.next()))
					requireBetween(t, time.Since(start), defaultHold, defaultHold+slack)
				})
			})
		}
	}
}

// A run in progress is skipped at once. If its lease is always about to end, the call waits for it only once.
func TestRunningJobIsStillSkipped(t *testing.T) {
	for ttl, longest := range map[time.Duration]time.Duration{defaultTTL: 0, 2 * time.Second: 2500 * time.Millisecond} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			var waits int
			l := memLocker(t, m, WithTTL(ttl), EachTick(time.Hour))
			running := inBackground(func() error { return l.Do(t.Context(), "job", lasting(time.Minute)) })
			time.Sleep(time.Second)
			start, count := time.Now(), WithObserver(Observer{WaitEnded: func(context.Context, WaitEnd) { waits++ }})
			require.ErrorIs(t, l.Do(t.Context(), "job", noWork, count), ErrTickSkipped)
			require.LessOrEqual(t, time.Since(start), longest)
			require.Equal(t, 1, waits)
			require.NoError(t, <-running)
		})
	}
}

// storeWithoutKeep refuses WithMinHold, and so may ignore Lease.Keep.
type storeWithoutKeep struct{ Store }

func (storeWithoutKeep) CheckCall(c CallSettings) error { return c.Allow("this store") }

func (s storeWithoutKeep) Release(ctx context.Context, l Lease) error {
	l.Keep = 0
	return s.Store.Release(ctx, l)
}

// sessionStore would keep the keys of a process that has exited until its session ends.
type sessionStore struct{ storeWithoutKeep }

func (sessionStore) EndsWithSession() {}

// longLeaseStore has no lease that is as short as a hold.
type longLeaseStore struct{ storeWithoutKeep }

func (s longLeaseStore) CheckCall(c CallSettings) error {
	if c.TTL < 10*time.Second {
		return fmt.Errorf("%w: the TTL is too short", ErrInvalid)
	}
	return s.storeWithoutKeep.CheckCall(c)
}

func (s longLeaseStore) Extend(ctx context.Context, l Lease) error {
	if err := s.CheckCall(CallSettings{TTL: l.TTL}); err != nil {
		return err
	}
	return s.Store.Extend(ctx, l)
}

func TestHoldOnAStoreThatRefusesMinHold(t *testing.T) {
	for name, c := range map[string]struct {
		wrap       func(Store) Store
		closeTakes time.Duration
	}{
		"with leases":      {func(s Store) Store { return storeWithoutKeep{s} }, 0},
		"with session":     {func(s Store) Store { return sessionStore{storeWithoutKeep{s}} }, defaultHold},
		"with long leases": {func(s Store) Store { return longLeaseStore{storeWithoutKeep{s}} }, defaultHold},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				table := memstore.NewTable(memstore.Config{})
				l, next := fakeLocker(t, c.wrap(table.NewStore())), fakeLocker(t, table.NewStore())
				began := time.Now()
				require.Equal(t, context.Canceled, l.Do(cancelledAfter(t, time.Second), "k", canceledWork, WithCancelDelay(0)))
				require.Equal(t, time.Second, time.Since(began), "the release must return at once")
				start, waiter := time.Now(), acquiring(t.Context(), next, "k")
				require.NoError(t, l.Close())
				require.Equal(t, c.closeTakes, time.Since(start))
				granted(t, waiter, defaultHold+slack)
				requireBetween(t, time.Since(start), defaultHold, defaultHold+slack)
			})
		})
	}
}

// Nobody runs the job, so a caller that cannot wait for the end of the hold must get an error that it does not ignore.
func TestJobWithoutTimeForTheHoldIsNotSkipped(t *testing.T) {
	for name, opt := range map[string]func() Option{
		"ForTick":    func() Option { return ForTick(time.Now().Truncate(time.Hour)) },
		"OnSchedule": func() Option { return OnSchedule(daily) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				first, next := memLocker(t, m), memLocker(t, m)
				require.Error(t, first.Do(cancelledAfter(t, time.Second), "job", canceledWork, opt()))
				err := next.Do(timeoutAfter(t, 2*time.Second), "job", noWork, opt())
				require.ErrorIs(t, err, ErrNotAcquired)
				require.NotErrorIs(t, err, ErrTickSkipped)

				// A run in progress is still a reason to skip.
				running := inBackground(func() error { return first.Do(t.Context(), "job", lasting(time.Minute), opt()) })
				time.Sleep(defaultHold)
				require.ErrorIs(t, next.Do(timeoutAfter(t, 2*time.Second), "job", noWork, opt(), WithWait(time.Second)), ErrTickSkipped)
				require.NoError(t, <-running)
			})
		})
	}
}

// There the validity no longer tells how long the key lasts.
func TestCloseCutsALeaseNearTheMaximumHold(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
		other := server.Locker(quiet())
		k, err := other.Acquire(t.Context(), "k", WithTTL(5*time.Minute), WithMargin(3*time.Second))
		require.NoError(t, err)
		defer func() { _ = k.Release() }()
		time.Sleep(9*time.Minute + 45*time.Second)
		require.Error(t, other.Close())
		require.LessOrEqual(t, infoOf(t, l, "k").TTL, 30*time.Second)
	})
}

// The waiter has only seen the running job, but that has been interrupted since.
func TestJobThatHasWaitedIsNotSkipped(t *testing.T) {
	inMemory(t, func(t *testing.T, l *Locker, server *holdfasttest.Server) {
		other := server.Locker(quiet())
		defer other.Close()
		interrupted := inBackground(func() error {
			return other.Do(cancelledAfter(t, time.Second), "job", canceledWork, WithCancelDelay(0))
		})
		synctest.Wait()
		err := l.Do(timeoutAfter(t, 3*time.Second), "job", noWork, OnSchedule(daily), WithWait(time.Minute))
		require.ErrorIs(t, err, ErrNotAcquired)
		require.NotErrorIs(t, err, ErrTickSkipped)
		require.Error(t, <-interrupted)
	})
}

// The process ends before the late release, so the lease must not be much longer than the store demands.
func TestHoldOnAStoreWithLongLeasesEndsByItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := memstore.NewTable(memstore.Config{})
		l, next := fakeLocker(t, longLeaseStore{storeWithoutKeep{table.NewStore()}}), fakeLocker(t, table.NewStore())
		require.Error(t, l.Do(cancelledAfter(t, time.Second), "k", canceledWork,
			WithCancelDelay(0), WithTTL(time.Hour), WithHoldAfterCancel(6*time.Second)))
		require.Equal(t, 12*time.Second, infoOf(t, next, "k").TTL)
	})
}
