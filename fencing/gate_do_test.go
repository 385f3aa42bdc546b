package fencing_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
)

// Newer work stops the older and waits for it; what comes after is refused.
func TestGateDo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGate(t)
		var log []string
		var old error
		done := make(chan struct{})
		go func() { // ends with the older work
			defer close(done)
			old = g.Do(t.Context(), "r", 1, func(ctx context.Context) error {
				<-ctx.Done()
				time.Sleep(time.Minute) // it takes its time to stop
				log = append(log, "old")
				return context.Cause(ctx)
			})
		}()
		synctest.Wait()
		require.NoError(t, g.Do(t.Context(), "r", 1, func(context.Context) error { return nil }), "the same token, side by side")
		require.NoError(t, g.Do(t.Context(), "r", 2, func(context.Context) error {
			log = append(log, "new")
			return nil
		}))
		<-done
		require.Equal(t, []string{"old", "new"}, log)
		var stale *fencing.StaleError
		require.ErrorAs(t, old, &stale)
		require.Equal(t, fencing.StaleError{Resource: "r", Token: 1, Seen: 2}, *stale)
		require.ErrorIs(t, g.Do(t.Context(), "r", 1, nil), fencing.ErrStale)
	})
}

// Whoever hands on the plain error of its context is told why that has ended, too. It was not the
// caller's.
func TestGateDoTellsWhy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGate(t)
		old := make(chan error)
		work := func(ctx context.Context) error { <-ctx.Done(); return errors.New("stopped") }
		go func() { old <- g.Do(t.Context(), "r", 1, work) }() // ends with its context
		synctest.Wait()
		require.NoError(t, g.Enter(t.Context(), "r", 2))
		err := <-old
		require.ErrorIs(t, err, fencing.ErrStale)
		require.ErrorContains(t, err, "stopped")

		free := make(chan struct{})
		go func() { // ends with free
			_ = g.Do(t.Context(), "r", 3, func(context.Context) error { <-free; return nil })
		}()
		synctest.Wait()
		go func() { old <- g.Do(t.Context(), "r", 4, nil) }() // ends when it is overtaken
		synctest.Wait()
		go func() { _ = g.Enter(t.Context(), "r", 5) }() // ends with free
		err = <-old
		require.ErrorIs(t, err, fencing.ErrStale)
		require.NotErrorIs(t, err, context.Canceled)
		close(free)
	})
}

// With a context that has ended nobody enters, and is told that it has, and why.
func TestGateContextEnded(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	lost := errors.New("lock lost")
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(lost)
	for _, err := range []error{g.Enter(ctx, "r", 2), g.Do(ctx, "r", 2, nil)} {
		require.ErrorIs(t, err, lost)
		require.ErrorIs(t, err, context.Canceled)
	}
	require.NoError(t, g.Enter(t.Context(), "r", 1), "nothing has entered")
}

// A holder that gives up waiting for older work has still entered.
func TestGateWaitEnds(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := newGate(t)
		free := make(chan struct{})
		go func() { // ends with free
			_ = g.Do(t.Context(), "r", 1, func(context.Context) error { <-free; return nil })
		}()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		err := g.Enter(ctx, "r", 2)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotErrorIs(t, err, fencing.ErrStale)
		require.ErrorIs(t, g.Enter(t.Context(), "r", 1), fencing.ErrStale)
		close(free)
		require.NoError(t, g.Enter(t.Context(), "r", 2))
	})
}

// An fn that panics leaves nothing under way.
func TestGateDoPanics(t *testing.T) {
	t.Parallel()
	g := newGate(t)
	require.Panics(t, func() {
		_ = g.Do(t.Context(), "r", 1, func(context.Context) error { panic("work") })
	})
	require.NoError(t, g.Enter(t.Context(), "r", 2))
}
