package once_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// The server has the claim, and is then unavailable for longer than the grace.
func TestNotDoneMayRunAfterAnOutage(t *testing.T) {
	t.Parallel()
	for _, called := range []bool{false, true} {
		for _, atOnce := range []bool{false, true} {
			proxied(t, -1, func(t *testing.T, s *miniredis.Miniredis, p *faultproxy.Proxy, r runner) {
				if !called {
					lose(p, 0, faultproxy.HoldReply())
				}
				time.AfterFunc(time.Millisecond, func() { s.SetError("LOADING") })
				r.fails("x", func(context.Context) ([]byte, error) {
					time.Sleep(time.Second)
					return nil, once.NotDone(nil)
				}, once.ErrNotDone)
				time.Sleep(time.Minute + time.Second/2)
				require.Equal(t, "running", s.HGet("once:x", "state"))
				s.SetError("")
				if !atOnce {
					synctest.Sleep(time.Second)
					require.Empty(t, s.HGet("once:x", "state"), "any process may run it")
				}
				r.returns("x", gives("done", nil), "done")
				time.Sleep(5 * time.Second)
				r.returns("x", notCalled, "done")
				before := s.CommandCount()
				time.Sleep(time.Minute)
				require.Equal(t, before, s.CommandCount())
			})
		}
	}
}

func TestErrorMatchesOneOutcome(t *testing.T) {
	t.Parallel()
	proxied(t, -1, func(t *testing.T, _ *miniredis.Miniredis, _ *faultproxy.Proxy, r runner) {
		reason := errors.New("refused")
		other := &once.UnknownError{ID: "other", Err: reason}
		canceled, cancel := context.WithCancelCause(t.Context())
		cancel(other) // as errgroup does
		for id, c := range map[string]struct {
			ctx            context.Context
			returned, want error
		}{
			"wrapped":           {t.Context(), fmt.Errorf("charge: %w", once.NotDone(reason)), once.ErrUnknown},
			"inner in progress": {t.Context(), errors.Join(once.ErrInProgress, reason), once.ErrUnknown},
			"inner unknown":     {t.Context(), once.NotDone(other), once.ErrNotDone},
			"canceled":          {canceled, nil, once.ErrNotDone},
		} {
			_, err := r.Run(c.ctx, id, gives("", c.returned))
			require.ErrorIs(t, err, reason, id)
			for _, outcome := range []error{once.ErrNotDone, once.ErrUnknown, once.ErrInProgress} {
				require.Equal(t, errors.Is(c.want, outcome), errors.Is(err, outcome), "%s: %v", id, outcome)
			}
		}
	})
}
