package tests

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// Only a leader that says that it is idle hands over at once after a cancellation, and not if work inside it was interrupted.
func TestIdleLeaderHandsOverAtOnce(t *testing.T) {
	idle := errors.Join(holdfast.ErrStepDown, holdfast.ErrReleased)
	for name, c := range map[string]struct {
		result  error
		hasStep bool
		want    time.Duration
	}{
		"idle":                     {idle, false, 0},
		"idle after an inner lock": {idle, true, 3 * time.Second},
		"ErrStepDown":              {holdfast.ErrStepDown, false, 3 * time.Second},
		"ErrReleased":              {holdfast.ErrReleased, false, 3 * time.Second},
		"nil":                      {nil, false, 3 * time.Second},
	} {
		for how, byShutdown := range map[string]bool{"context": false, "Shutdown": true} {
			t.Run(name+"/"+how, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					old, server := holdfasttest.New()
					defer old.Close()
					next := server.Locker()
					defer next.Close()
					ctx, stop := context.WithCancel(t.Context())
					defer stop()
					if byShutdown {
						stop = func() { _ = old.Shutdown(t.Context()) }
					}
					time.AfterFunc(time.Second, stop)
					await := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
					_ = old.Lead(ctx, "k", func(term context.Context) error {
						if c.hasStep {
							require.Error(t, old.Do(term, "step", await))
						}
						<-term.Done()
						return c.result
					})

					stoppedAt := time.Now()
					require.NoError(t, next.Lead(t.Context(), "k", func(context.Context) error { return nil }))
					require.Equal(t, c.want, time.Since(stoppedAt).Truncate(time.Second/2))
				})
			})
		}
	}
}

// A leader under another lock is canceled with ErrReleased when that lock is released. Returning that cause does not say
// that the leader is idle.
func TestLeaderThatReturnsItsCauseIsNotIdle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locker, _ := holdfasttest.New()
		defer locker.Close()
		outer, err := locker.Acquire(t.Context(), "outer")
		require.NoError(t, err)
		_ = locker.Lead(outer.Context(), "k", func(term context.Context) error {
			time.Sleep(time.Second)
			require.NoError(t, outer.Release())
			<-term.Done()
			require.ErrorIs(t, context.Cause(term), holdfast.ErrReleased)
			return errors.Join(holdfast.ErrStepDown, context.Cause(term))
		})

		stoppedAt := time.Now()
		require.NoError(t, locker.Lead(t.Context(), "k", func(context.Context) error { return nil }))
		require.Equal(t, 3*time.Second, time.Since(stoppedAt).Truncate(time.Second/2))
	})
}
