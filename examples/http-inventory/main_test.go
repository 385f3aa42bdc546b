//go:build unix

package main

import (
	"context"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
)

func TestMain(m *testing.M) {
	if os.Getenv(workerVariable) != "" {
		ttl = time.Hour // TestRun ends the lease, and a busy machine does not
		main()
		return
	}
	leaktest.Main(m)
}

// Every step goes as told: the refusal behind the middleware, and the oversold stock without.
func TestRun(t *testing.T) {
	m := miniredis.RunT(t)
	t.Setenv("REDIS_URL", "redis://"+m.Addr())
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go func() { // ends with ctx
		for ; ctx.Err() == nil; <-time.After(10 * time.Millisecond) {
			waits := m.Exists("{stock:shoe}:queue") // the second, so the first has been stopped
			if owner, _ := m.Get("stock:shoe"); waits && strings.HasPrefix(owner, "first/") {
				m.Del("stock:shoe")
			}
		}
	}()
	require.NoError(t, run(ctx))
}
