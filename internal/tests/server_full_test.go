package tests

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// fullAfterRestart returns a server that has room until it restarts.
func fullAfterRestart(t *testing.T, opts ...redistest.Option) *redistest.Server {
	s := parallelServer(t, append(opts, redistest.WithConfig("maxmemory", "1"))...)
	require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "0").Err())
	return s
}

func TestFullServerRestartsWithData(t *testing.T) {
	s := fullAfterRestart(t, redistest.Persistent())
	l := newTestLocker(t, s.Client(), longGrace, WithTTL(time.Hour))
	locks := []*Lock{hold(t, l, "lock"), hold(t, l, "reader", Shared()), hold(t, l, "permit", WithLimit(2))}
	s.Restart()
	redistest.Eventually(t, patience, "all locks are restored", func() bool {
		return s.Admin().HGet(t.Context(), "holdfast:primary", "kept").Val() == "3"
	})
	releaseHeld(t, locks...)
}
