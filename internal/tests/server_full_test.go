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
	l := newTestLocker(t, s.Client(), longGrace, WithTTL(time.Hour), WithRenewEvery(50*time.Millisecond))
	locks := []*Lock{hold(t, l, "lock"), hold(t, l, "reader", Shared()), hold(t, l, "permit", WithLimit(2))}
	s.Restart()
	redistest.Eventually(t, patience, "all locks are restored", func() bool {
		return s.Admin().HGet(t.Context(), "holdfast:primary", "kept").Val() == "3"
	})
	releaseHeld(t, locks...)
}

func TestFullServerConvertsLocks(t *testing.T) {
	for name, opts := range map[string][]Option{"plain": nil, "fenced": {WithFencing()}} {
		t.Run(name, func(t *testing.T) {
			s := parallelServer(t)
			l := newTestLocker(t, s.Client(), append(opts, WithTTL(time.Hour))...)
			writer, awaited := hold(t, l, "shared"), hold(t, l, "awaited")
			reader := acquiring(t.Context(), l, "awaited", Shared())
			queued(t, s.Admin(), "awaited", 1)
			require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "1").Err())

			require.NoError(t, writer.Share(timeoutAfter(t, patience)))
			releaseHeld(t, writer, handOver(t, awaited, reader, patience))
		})
	}
}

func TestFullServerGivesAReaderItsToken(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client(), WithTTL(time.Hour))
	outer := hold(t, l, "k", Shared())
	require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "1").Err())
	inner := tryAcquire(outer.Context(), l, "k", Shared(), WithFencing()).lock(t)
	require.NotZero(t, inner.Token())
	releaseHeld(t, inner, outer)
}

// The counter is ahead of the clock, as it is on a new primary whose clock is behind.
func TestFullServerGetsItsCounterBack(t *testing.T) {
	const counter = "{k}:fence"
	s := fullAfterRestart(t)
	require.NoError(t, s.Admin().Set(t.Context(), counter, time.Now().Add(time.Hour).UnixMicro(), 0).Err())
	k := hold(t, newTestLocker(t, s.Client(), longGrace, WithTTL(time.Hour), WithRenewEvery(50*time.Millisecond), WithFencing()), "k")
	s.Restart()
	redistest.Eventually(t, patience, "the counter is restored", func() bool {
		return s.Admin().Exists(t.Context(), counter).Val() == 1
	})
	releaseHeld(t, k)

	require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "0").Err())
	next := hold(t, newTestLocker(t, s.Client(), WithGrace(0), WithFencing()), "k")
	require.Greater(t, next.Token(), k.Token())
}
