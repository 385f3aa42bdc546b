package holdfast

import (
	"bytes"
	"context"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Short outages are not logged, and a long one is counted from its own start.
func TestSilenceCountsFromThisOutage(t *testing.T) {
	for name, wait := range map[string]func(context.Context, *Locker){
		"waiter":   func(ctx context.Context, l *Locker) { _, _ = l.Acquire(ctx, "k") },
		"follower": func(ctx context.Context, l *Locker) { _ = l.Lead(ctx, "k", noWork) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
				var down atomic.Bool
				client := func() *redis.Client {
					c := memClient(t, m)
					c.AddHook(redistest.Hook(func(_ []redis.Cmder, send func() error) error {
						if down.Load() {
							return errDead
						}
						return send()
					}))
					return c
				}
				leadOnce(t, newTestLocker(t, client(), WithTTL(time.Hour)))
				var log bytes.Buffer
				l := newTestLocker(t, client(), WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
				go wait(t.Context(), l) // ends with the test
				for _, outage := range []time.Duration{3 * time.Second, 3 * time.Second, 10 * time.Second} {
					down.Store(false)
					time.Sleep(12 * time.Second)
					down.Store(true)
					time.Sleep(outage)
				}
				down.Store(false)
				time.Sleep(time.Second)
				require.NoError(t, l.Close())
				require.Regexp(t, `^time=\S+:4[6-9]\.\S+ .*no answer from the server.* for=[56]s `, log.String())
			})
		})
	}
}
