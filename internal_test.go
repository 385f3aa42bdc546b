package holdfast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/store/clock"
)

// The tests in this file need private state, mostly to stop a goroutine where no test of the public API can.
// All other tests are in internal/tests.

func TestMain(m *testing.M) { leaktest.Main(m) }

// stubStore grants every request and counts the calls.
type stubStore struct {
	acquisitions, renewals, shares atomic.Int32

	releaseDelay time.Duration
	releaseErr   error
}

func (s *stubStore) Acquire(context.Context, Request) (Grant, error) {
	s.acquisitions.Add(1)
	return Grant{}, nil
}

func (s *stubStore) Renew(_ context.Context, leases []Lease) []error {
	s.renewals.Add(1)
	return make([]error, len(leases))
}

func (s *stubStore) Extend(context.Context, Lease) error { return nil }

func (s *stubStore) Release(context.Context, Lease) error {
	time.Sleep(s.releaseDelay)
	return s.releaseErr
}

func (s *stubStore) Share(context.Context, Request) (Grant, error) {
	s.shares.Add(1)
	return Grant{}, nil
}

// stubLocker returns a Locker that is closed at the end of the test.
func stubLocker(t *testing.T, s *stubStore, opts ...Option) *Locker {
	t.Helper()
	l, err := NewWithStore(s, append(opts, WithLogger(slog.New(slog.DiscardHandler)))...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func hold(t *testing.T, l *Locker) *Lock {
	t.Helper()
	k, err := l.Acquire(t.Context(), "k")
	require.NoError(t, err)
	return k
}

// A Share that has passed its checks must not overtake the release of the exclusive lock.
func TestShareDuringRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &stubStore{releaseDelay: time.Second}
		l := stubLocker(t, s)
		k := hold(t, l)
		time.AfterFunc(time.Millisecond, func() { _ = l.tryShare(t.Context(), k) })
		require.NoError(t, k.Release())
		require.Zero(t, s.shares.Load())
	})
}

// The functions of Lead, Do and DoAll have only their context to ask.
func TestContextOfAProcessThatWasStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := stubLocker(t, &stubStore{})
		all, err := l.AcquireAll(t.Context(), []string{"a", "b"})
		require.NoError(t, err)
		one := hold(t, l)
		for k, ctx := range map[*Lock]context.Context{one: one.Context(), all.Lock("a"): all.Context()} {
			synctest.Wait()
			k.until.Store(int64(clock.Now())) // the watchdog does not know yet
			require.ErrorIs(t, ctx.Err(), context.Canceled)
			require.ErrorIs(t, context.Cause(ctx), ErrLost)
		}
	})
}

// Err knows the end even if no timer has run, and counts it as the loss.
func TestErrNeedsNoTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := hold(t, stubLocker(t, &stubStore{}, WithTTL(3*time.Second), WithoutRenewal()))
		synctest.Wait()
		k.until.Store(int64(clock.Now())) // the watchdog does not know, as if it had been stopped
		require.NoError(t, k.ctx.Err())
		for _, err := range []error{k.Err(), context.Cause(k.Context())} {
			var lost *LostError
			require.ErrorAs(t, err, &lost)
			require.Equal(t, LostExpired, lost.Reason)
		}
	})
}

// No renewal starts once Release has begun, not even one that was due before.
func TestNoRenewalStartsAfterRelease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &stubStore{releaseErr: errors.New("connection refused")}
		l := stubLocker(t, s, WithTTL(3*time.Second))
		k := hold(t, l)
		l.mu.Lock() // the watchdog has taken the lock into a batch, and sends it when it gets to run
		batches := l.takeDue(clock.Now().Add(time.Second))
		l.mu.Unlock()
		require.Len(t, batches, 1)
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		l.renewAll(batches[0])
		require.Zero(t, s.renewals.Load())
	})
}

// When the wall clock has moved by itself everything is renewed at once, and
// nothing is declared lost for it.
func TestWallClockJumps(t *testing.T) {
	for _, jump := range []time.Duration{time.Hour, -time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			l := stubLocker(t, &stubStore{}, WithTTL(30*time.Second))
			k := hold(t, l)
			time.Sleep(5 * time.Second)
			before := k.ValidUntil()
			l.mu.Lock()
			l.watch.wallSkew -= jump
			l.mu.Unlock()
			time.Sleep(2 * maxSleep)
			require.NoError(t, k.Err())
			require.GreaterOrEqual(t, k.ValidUntil().Sub(before), 5*time.Second, "renewed now")
			require.NoError(t, k.Release())
		})
	}
}

func TestFinishedAcquisitionIsForgotten(t *testing.T) {
	l := stubLocker(t, &stubStore{})
	require.NoError(t, hold(t, l).Release())
	l.mu.Lock()
	defer l.mu.Unlock()
	require.Empty(t, l.acquiring.All())
}

func TestIsFinal(t *testing.T) {
	require.False(t, isFinal(nil))
	require.False(t, isFinal(errors.New("x")))
	require.True(t, isFinal(invalid("x")))
	require.True(t, isFinal(refusal.Final(errors.New("x"))))
	require.True(t, isFinal(fmt.Errorf("y: %w", refusal.Final(errors.New("x")))))
	require.True(t, isFinal(unavailable("acquire", "k", refusal.Final(errors.New("x")))))
	require.False(t, isFinal(unavailable("acquire", "k", errors.New("x"))))
}
