package holdfast

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestOpenSlotIsNamedInErrorsAndLog(t *testing.T) {
	t.Parallel()
	set, slot := redistest.StartCluster(t, 2), keyspace.Slot("k")
	to := 1 - set.SlotOwner(slot)
	set.BeginMove(slot, to)

	leaderLog, leaderLogger := newLogLines()
	candidate, led := newTestLocker(t, set.Client(), leaderLogger), make(chan error, 1)
	go func() { led <- candidate.Lead(t.Context(), "{k}leader", func(context.Context) error { return nil }) }()
	readerLog, readerLogger := newLogLines()
	reader := acquiring(t.Context(), newTestLocker(t, set.Client(), readerLogger), "{k}read", Shared())

	l := newTestLocker(t, set.Client())
	require.NoError(t, hold(t, l, "k").Release())
	for _, kind := range []Option{Shared(), WithLimit(2), WithFencing()} {
		tryAcquire(t.Context(), l, "k", kind).fails(t, ErrUnavailable, "slot is being migrated")
	}
	for name, log := range map[string]logLines{"Lead": leaderLog, "Acquire": readerLog} {
		select {
		case line := <-log:
			require.Contains(t, line, "a slot migration blocks the lock", name)
		case <-time.After(patience):
			t.Fatalf("%s has logged nothing", name)
		}
	}

	set.FinishMove(slot, to)
	require.NoError(t, granted(t, reader, patience).Release())
	require.NoError(t, <-led)
}
