package holdfast

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/refusal"
)

// Release works when the context has ended before.
func TestReleaseAfterCancel(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithTTL(time.Minute))
		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			k := holdIn(t, ctx, l, "k")
			cancel()
			require.NoError(t, k.Release())
			require.False(t, m.Exists("k"))
			require.ErrorIs(t, k.Release(), ErrNotHeld)
			require.NotErrorIs(t, k.Release(), ErrLost)
		}
	})
}

// Of many concurrent Releases one is nil, others say that nothing is held.
func TestReleaseConcurrently(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("release", delayRequest(time.Millisecond))
		l := fakeLocker(t, s, WithTTL(time.Second), WithRenewEvery(time.Millisecond))
		for i := range 200 {
			k := hold(t, l, "k")
			time.Sleep(time.Duration(i) * 100 * time.Microsecond)
			n := s.count("release")
			var ok atomic.Int32
			together(16, func(int) {
				if err := k.Release(); err == nil {
					ok.Add(1)
				} else {
					requireError(t, err, ErrNotHeld)
				}
			})
			require.EqualValues(t, 1, ok.Load())
			require.Equal(t, n+1, s.count("release"))
		}
	})
}

// Release without an answer may be called again.
func TestReleaseAfterUnavailable(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("release", failWith(errDead))
		l := fakeLocker(t, s)
		k := hold(t, l, "k")
		requireError(t, k.Release(), ErrUnavailable, errDead)
		require.Positive(t, s.server.left("k"))
		s.inject("release", nil)
		require.NoError(t, k.Release())
		require.Zero(t, s.server.left("k"))
		require.ErrorIs(t, k.Release(), ErrNotHeld)
	})
}

// A lost reply: absent counts as released while validity lasts, and not after it.
func TestReleaseLostReply(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		const ttl = 10 * time.Second // the background asks several times within it
		l := fakeLocker(t, s, WithTTL(ttl))
		k := hold(t, l, "k")
		s.inject("release", nextCalls(1, loseReply))
		require.NoError(t, k.Release())

		k = hold(t, l, "k")
		s.inject("release", loseReply)
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		time.Sleep(ttl)
		s.inject("release", nil)
		require.ErrorIs(t, k.Release(), ErrLost, "the key may have been anybody's")

		k = hold(t, l, "k")
		s.inject("release", loseReply)
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		s.inject("release", nil)
		time.Sleep(ttl)
		require.NoError(t, k.Release(), "the background has found it absent in time")

		// Without a lost reply absent is a loss.
		k = hold(t, l, "k")
		s.server.set("k", "", 0)
		require.ErrorIs(t, k.Release(), ErrLost)
		k = hold(t, l, "k")
		s.server.set("k", "somebody/else", time.Second)
		require.ErrorIs(t, k.Release(), ErrLost)
		require.Positive(t, s.server.left("k"))
	})
}

// A Release that is repeated touches no later acquisition.
func TestReleaseTouchesNoLaterOne(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		s.inject("release", loseReply)
		k := hold(t, l, "k")
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		s.inject("release", nil)
		next := hold(t, l, "k")
		require.ErrorIs(t, k.Release(), ErrNotHeld)
		require.NoError(t, next.Err())
		require.Positive(t, s.server.left("k"))
		require.NoError(t, next.Release())
	})
}

// Release is bounded by 5 s and by the validity, but tries once.
func TestReleaseBound(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("release", newGate(t).holdAndFail)
		s.inject("renew", failWith(errDead))
		l := fakeLocker(t, s)
		k := hold(t, l, "a", WithTTL(time.Minute))
		start := time.Now()
		requireError(t, k.Release(), ErrUnavailable)
		require.LessOrEqual(t, time.Since(start), 5*time.Second)
		require.Greater(t, time.Since(start), 4*time.Second)
		require.Greater(t, s.count("release"), 1, "a lost reply does not cost the whole time")

		k = hold(t, l, "b", WithTTL(2*time.Second))
		until := k.ValidUntil()
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		require.False(t, time.Now().After(until))

		k = hold(t, l, "c", WithTTL(2*time.Second))
		ends(k)
		time.Sleep(2 * time.Minute) // the releases of the others in the background end
		n := s.count("release")
		start = time.Now()
		require.ErrorIs(t, k.Release(), ErrUnavailable)
		require.LessOrEqual(t, time.Since(start), releaseLeast)
		require.Equal(t, n+1, s.count("release"))
	})
}

// What passes is tried again; what does not is not; a definite
// answer ends it at once.
func TestReleaseErrors(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s)
		for _, text := range []string{"BUSY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN"} {
			k := hold(t, l, "k")
			s.inject("release", nextCalls(3, failWith(errors.New(text))))
			require.NoError(t, k.Release())
			require.Zero(t, s.server.left("k"))
		}
		for _, err := range []error{refusal.Final(errors.New("MISCONF")), &LostError{Reason: LostGone}, &LostError{Reason: LostTaken}} {
			s.inject("release", failWith(err))
			k := hold(t, l, err.Error())
			n, start := s.count("release"), time.Now()
			got := k.Release()
			require.ErrorContains(t, got, err.Error()[len(err.Error())-7:])
			require.Zero(t, time.Since(start))
			require.Equal(t, n+1, s.count("release"))
		}
	})
}

// Work that has ended with its context returns a bare "context canceled". Do tells that the lock was lost,
// also where the key is still there for Release, or the server is silent.
func TestDoTellsOfLoss(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(3*time.Second))
		untilTheEnd := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
		err := l.Do(t.Context(), "k", untilTheEnd, WithMaxHold(4*time.Second))
		requireError(t, err, ErrLost, ErrMaxHold, context.Canceled)
		require.NoError(t, l.Do(t.Context(), "k", func(ctx context.Context) error { <-ctx.Done(); return nil }, WithMaxHold(4*time.Second)),
			"the key was ours to the end")
		require.NotErrorIs(t, l.Do(cancelledAfter(t, time.Second), "k", untilTheEnd), ErrLost, "the caller has ended it")
		s.inject("renew", failWith(errDead))
		s.inject("release", failWith(errDead))
		err = l.Do(t.Context(), "k", untilTheEnd)
		requireError(t, err, ErrLost, ErrUnavailable, context.Canceled)
	})
}

// Do releases in every case, and returns the error of the work as it is, or joined with that of the
// release.
func TestDo(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		l := fakeLocker(t, s, WithTTL(3*time.Second))
		require.NoError(t, l.Do(t.Context(), "k", func(ctx context.Context) error {
			time.Sleep(time.Minute)
			return ctx.Err()
		}))
		require.Zero(t, s.server.left("k"))
		require.PanicsWithValue(t, "boo", func() {
			_ = l.Do(t.Context(), "k", func(context.Context) error { panic("boo") })
		})
		require.Zero(t, s.server.left("k"))
		ctx, cancel := context.WithCancelCause(t.Context())
		err := l.Do(ctx, "k", func(ctx context.Context) error {
			cancel(errCause)
			return context.Cause(ctx)
		})
		require.Equal(t, errCause, err)
		require.Zero(t, s.server.left("k"))
		s.inject("release", failWith(errDead))
		err = l.Do(t.Context(), "k", func(context.Context) error { return errCause })
		requireError(t, err, ErrUnavailable, errCause)
		require.ErrorIs(t, l.Do(t.Context(), "x", nil), ErrInvalid)
	})
}

// What a renewal that came too late had left of a lost lock is deleted in the
// background. Release does not take that for its own doing, whatever the store says:
// others may have had the lock since.
func TestReleaseAfterCleanUp(t *testing.T) {
	fakeBubble(t, func(t *testing.T, s *fakeStore) {
		s.inject("renew", delayReply(2500*time.Millisecond)) // it ignores its context
		s.inject("release", func(c *fakeCall) error {
			_ = c.run()
			return nil // deleted, now or before
		})
		l := fakeLocker(t, s, WithTTL(3*time.Second), WithMaxHold(3200*time.Millisecond))
		k := hold(t, l, "k")
		other := hold(t, fakeLocker(t, s, WithoutRenewal()), "k", WithWait(time.Minute))
		require.ErrorIs(t, k.Err(), ErrLost)
		time.Sleep(time.Second)
		require.NotZero(t, s.count("release"))
		require.ErrorIs(t, k.Release(), ErrLost)
		require.ErrorIs(t, k.Release(), ErrNotHeld)
		require.NoError(t, other.Err())
	})
}
