package table

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// All clients of a topology go through one restart together.
func TestMessagesNameTheNewPrimary(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	for _, top := range anyTopology {
		t.Run(string(top), func(t *testing.T) {
			t.Parallel()
			to, primaries := start(t, top, 1)
			server := primaries[0]
			checks := make(map[string]func(*testing.T))
			for _, c := range clientsThat(support(top)) {
				var log logBuffer
				changes := make(chan holdfast.PrimaryChange, 16)
				l := newLocker(t, open(t, c, to), holdfast.WithPrefix(c.Name+":"), holdfast.WithGrace(time.Minute), log.option(),
					holdfast.WithObserver(holdfast.Observer{PrimaryChanged: func(e holdfast.PrimaryChange) { changes <- e }}))
				hold(t, l, "held")
				checks[c.Name] = func(t *testing.T) {
					eventually(t, "PrimaryChanged is called", func() bool { return len(changes) > 0 })
					assert.Equal(t, server.Addr(), (<-changes).Server)
					var refusal error
					succeeds(t, func() error {
						refusal = l.Do(t.Context(), "order", noWork, holdfast.WithWait(time.Second))
						if refusal == nil || !strings.Contains(refusal.Error(), "grace period") {
							return fmt.Errorf("not refused for the grace period: %w", refusal)
						}
						return nil
					})
					assert.ErrorContains(t, refusal, server.Addr())
					assert.Contains(t, log.String(), server.Addr())
				}
			}
			server.Restart()
			for name, check := range checks {
				t.Run(name, check)
			}
		})
	}
}

func TestErrorsNameTheServerThatIsDown(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		server := redistest.Start(t)
		l := newLocker(t, open(t, c, AtServer(server)))
		require.NoError(t, l.Do(t.Context(), "earlier", noWork))
		server.Kill()
		succeeds(t, func() error { // the first error may be a bare EOF
			_, err := l.TryAcquire(t.Context(), "order")
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			if !strings.Contains(err.Error(), server.Addr()) {
				return err
			}
			return nil
		})
	})
}
