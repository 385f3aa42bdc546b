package holdfast

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/refusal"
)

// A context that has ended touches nothing.
func TestAcquireWithEndedContext(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		mine := errors.New("mine")
		ctx, cancel := context.WithCancelCause(t.Context())
		cancel(mine)
		for _, acquire := range []func(context.Context, string, ...Option) (*Lock, error){l.Acquire, l.TryAcquire} {
			k, err := acquire(ctx, "k")
			require.Nil(t, k)
			require.ErrorIs(t, err, context.Canceled)
			require.ErrorIs(t, err, mine)
			//lint:ignore SA1012 it is what is tested
			_, err = acquire(nil, "k") //nolint:staticcheck
			require.ErrorIs(t, err, ErrInvalid)
		}
		require.Empty(t, s.calls)
	})
}

// An attempt that failed after it had taken the key is settled,
// with a second look a second later.
func TestAmbiguousAcquireIsSettled(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.acquire = func(_ context.Context, r Request) (Grant, error) {
			_, _ = s.server.Acquire(r)
			// ... and once more, by an abandoned connection, after the clean-up.
			time.AfterFunc(500*time.Millisecond, func() { _, _ = s.server.Acquire(r) })
			return Grant{}, errors.New("broken pipe")
		}
		l := fakeLocker(t, s)
		k, err := l.TryAcquire(t.Context(), "k")
		require.Nil(t, k)
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, ErrNotAcquired)
		time.Sleep(400 * time.Millisecond)
		require.Zero(t, s.server.left("k"))
		time.Sleep(1200 * time.Millisecond)
		require.Zero(t, s.server.left("k"), "the second look")
		require.Equal(t, 2, s.count("release"))
		require.Zero(t, s.count("renew"))
		idleSoon(t, l)
	})
}

// Cancelled in flight: it comes back at once, and the grant
// that arrives later is given back.
func TestAcquireCancelledInFlight(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.acquire = func(_ context.Context, r Request) (Grant, error) {
			time.Sleep(2 * time.Second)
			return s.server.Acquire(r)
		}
		l := fakeLocker(t, s)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		start := time.Now()
		k, err := l.Acquire(ctx, "k")
		require.Nil(t, k)
		require.Equal(t, 200*time.Millisecond, time.Since(start))
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, ErrNotAcquired)
		time.Sleep(2800 * time.Millisecond)
		require.Zero(t, s.server.left("k"))
		require.Zero(t, s.count("renew"))
		idleSoon(t, l)
	})
}

// Cancel at every offset, the moment of the answer included.
func TestAcquireCancelledAtAnyTime(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.acquire = func(_ context.Context, r Request) (Grant, error) {
			time.Sleep(time.Millisecond)
			g, err := s.server.Acquire(r)
			time.Sleep(time.Millisecond)
			return g, err
		}
		l := fakeLocker(t, s, WithTTL(time.Minute))
		both := 0
		for i := range 600 {
			key := fmt.Sprint(i)
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i%30)*100*time.Microsecond)
			k, err := l.Acquire(ctx, key)
			require.True(t, (k == nil) != (err == nil))
			if err != nil {
				time.Sleep(time.Second)
				require.Zero(t, s.server.left(key))
			} else {
				both++
				require.Positive(t, s.server.left(key))
				require.NoError(t, k.Release())
			}
			cancel()
		}
		require.NotZero(t, both)
		require.Zero(t, s.count("renew"))
	})
}

// A grant that arrives when its validity has ended is refused and settled.
func TestGrantTooLate(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.acquire = func(_ context.Context, r Request) (Grant, error) {
			_, err := s.server.Acquire(r)
			return Grant{Left: 2 * time.Millisecond}, err
		}
		l := fakeLocker(t, s, WithTTL(300*time.Millisecond))
		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, errTooLate)
		require.ErrorIs(t, err, ErrUnavailable)
		synctest.Wait()
		require.Zero(t, s.server.left("k"))
		// An answer that does not come in time is not waited for.
		s.change(func() {
			s.acquire = func(_ context.Context, r Request) (Grant, error) {
				g, err := s.server.Acquire(r)
				time.Sleep(350 * time.Millisecond)
				return g, err
			}
		})
		start := time.Now()
		_, err = l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrUnavailable)
		require.Less(t, time.Since(start), 300*time.Millisecond)
		synctest.Wait()
		require.Zero(t, s.server.left("k"))
	})
}

// Which error comes when.
func TestAcquireErrors(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		s.server.set("k", "bob/1", time.Hour)
		var held *HeldError

		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrNotAcquired)
		require.NotErrorIs(t, err, ErrUnavailable)
		require.ErrorAs(t, err, &held)
		require.Equal(t, HeldError{Key: "k", Holder: "bob", TTL: time.Hour}, *held)

		start := time.Now()
		_, err = l.Acquire(t.Context(), "k", WithWait(time.Second))
		require.Equal(t, time.Second, time.Since(start))
		require.ErrorIs(t, err, ErrNotAcquired)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
		require.NotErrorIs(t, err, context.Canceled)
		n := s.count("acquire")
		_, err = l.Acquire(t.Context(), "k", WithWait(0))
		require.ErrorIs(t, err, ErrNotAcquired)
		require.Equal(t, n+1, s.count("acquire"))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = l.Acquire(ctx, "k")
		require.ErrorIs(t, err, ErrNotAcquired)
		require.ErrorAs(t, err, &held)
		require.ErrorIs(t, err, context.DeadlineExceeded)

		mine := errors.New("mine")
		ctx2, cancel2 := context.WithCancelCause(t.Context())
		time.AfterFunc(time.Second, func() { cancel2(mine) })
		start = time.Now()
		_, err = l.Acquire(ctx2, "k")
		require.Equal(t, time.Second, time.Since(start))
		require.ErrorIs(t, err, ErrNotAcquired)
		require.ErrorAs(t, err, &held)
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, err, mine)

		g := s.newGate()
		s.change(func() {
			s.acquire = func(ctx context.Context, _ Request) (Grant, error) {
				g.wait()
				return Grant{}, context.DeadlineExceeded
			}
		})
		start = time.Now()
		_, err = l.TryAcquire(t.Context(), "k")
		require.Equal(t, attemptLimit, time.Since(start))
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
		start = time.Now()
		_, err = l.Acquire(t.Context(), "k", WithWait(time.Second))
		require.Equal(t, time.Second, time.Since(start))
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
		g.open()
		_, err = l.Acquire(t.Context(), "k", WithWait(time.Second))
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
	})
}

// What heals is tried again and is in the chain of the final error;
// what does not ends the wait at once.
func TestAcquireHealingAndFinal(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		busy := errors.New("BUSY")
		var bad atomic.Int32
		s.acquire = func(_ context.Context, r Request) (Grant, error) {
			if bad.Add(-1) >= 0 {
				return Grant{}, busy
			}
			return s.server.Acquire(r)
		}
		bad.Store(20)
		k := hold(t, l, "k")
		for _, n := range []int32{1, 5, 1000} {
			bad.Store(n)
			_, err := l.Acquire(t.Context(), "k", WithWait(5*time.Second))
			require.ErrorIs(t, err, busy)
			if n == 1000 {
				require.ErrorIs(t, err, ErrUnavailable)
			} else {
				require.ErrorIs(t, err, ErrNotAcquired)
			}
		}
		bad.Store(0)
		require.NoError(t, k.Release())
		final := refusal.Final(errors.New("NOPERM"))
		s.change(func() { s.acquire = func(context.Context, Request) (Grant, error) { return Grant{}, final } })
		start, n := time.Now(), s.count("acquire")
		_, err := l.Acquire(t.Context(), "k")
		require.Zero(t, time.Since(start))
		require.Equal(t, n+1, s.count("acquire"))
		require.ErrorIs(t, err, final)
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, ErrNotAcquired)
	})
}

// A last attempt that the end of the wait cuts short does not hide why those before it have failed, even
// when the lease of the last known holder has ended.
func TestAcquireCutShort(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		serverHas(s, "k")
		down := errors.New("no route to host")
		var tries atomic.Int32
		s.acquire = func(ctx context.Context, r Request) (Grant, error) {
			switch tries.Add(1) {
			case 1:
				return Grant{}, &HeldError{Holder: "other", TTL: time.Second}
			case 2, 3, 4, 5:
				time.Sleep(time.Second)
				return Grant{}, down
			}
			<-ctx.Done()
			return Grant{}, ctx.Err()
		}
		_, err := l.Acquire(t.Context(), "k", WithWait(8*time.Second))
		require.Greater(t, tries.Load(), int32(5))
		require.ErrorIs(t, err, down)
		require.ErrorIs(t, err, ErrUnavailable)
	})
}

// The answer to SET comes at the very moment at which time is up: the attempt sends no
// second command, which would have no bound.
func TestAnswerAtTheLastMoment(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		hold(t, memLocker(t, m, WithTTL(time.Hour), WithMaxHold(Unlimited)), "k")
		var armed atomic.Bool
		l := intercepted(t, m, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			if !armed.Load() {
				return next(ctx, cmd)
			}
			if cmd.Name() == "set" {
				err := next(ctx, cmd)
				end, _ := ctx.Deadline()
				time.Sleep(time.Until(end))
				return err
			}
			bound.Sleep(ctx, 10*time.Minute)
			return next(ctx, cmd)
		})
		warm(t, l)
		armed.Store(true)
		bad := 0
		for range 100 {
			start := time.Now()
			_, err := l.TryAcquire(t.Context(), "k")
			require.Error(t, err)
			if d := time.Since(start); d > 6*time.Second {
				bad++
				t.Logf("TryAcquire took %v: %v", d, err)
				if bad > 3 {
					break
				}
			}
		}
		armed.Store(false)
		time.Sleep(time.Hour)
		if bad > 0 {
			t.Error("TryAcquire has no bound")
		}
	})
}
