package etcd

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A request whose reply is lost has been done, or not; in both cases the lock is had, or given
// back, and nobody else is kept out.
func TestLostReplies(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	f := x.faults()
	l, other := x.locker(f.client()), x.locker(x.client())
	ttl := 10 * time.Second
	for name, match := range map[string]func(any) bool{"put": puts, "delete": deletes, "grant": grants} {
		for _, do := range []action{loseReply, loseRequest} {
			r := f.inject(1, match, do)
			ttl += time.Second // for which there is no lease yet
			k, err := l.TryAcquire(t.Context(), name, holdfast.WithTTL(ttl))
			require.NoError(t, err, name)
			require.NoError(t, k.Release(), name)
			redistest.Eventually(t, patience, "the fault has happened", func() bool { return r.hits.Load() > 0 })
			require.Empty(t, x.keys())
			require.NoError(t, take(t, other, name).Release())
		}
	}
}

// A request that arrives when nobody waits for it any more brings no key back.
func TestLateRequests(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	f := x.faults()
	l, other := x.locker(f.client()), x.locker(x.client())
	gate := make(chan struct{})
	var sent sync.WaitGroup
	r := f.inject(1000, puts, late(gate, &sent))
	redistest.Eventually(t, patience, "a put is held back", func() bool { // a busy machine may not get that far in one try
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := l.Acquire(ctx, "k")
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		return r.hits.Load() > 0
	})
	f.clear()
	x.awaitNoLeases()
	close(gate)
	sent.Wait()
	require.Empty(t, x.keys())
	require.NoError(t, take(t, other, "k").Release())
}

// An Extend that arrives late gives the key the lease that was granted for it, which must not end
// before the holder's validity does.
func TestLateExtend(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 1)
	f := x.faults()
	l := x.locker(f.client(), holdfast.WithTTL(6*time.Second), holdfast.WithRenewEvery(1500*time.Millisecond))
	k := take(t, l, "k")
	gate := make(chan struct{})
	var sent sync.WaitGroup
	f.inject(1000, puts, late(gate, &sent))
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	require.Error(t, k.Extend(ctx, 2*time.Second))
	f.clear()
	start := time.Now()
	for opened := false; time.Since(start) < 5*time.Second; time.Sleep(20 * time.Millisecond) {
		if !opened && time.Since(start) > 1700*time.Millisecond { // the lease would soon end
			close(gate)
			sent.Wait()
			opened = true
		}
		if gone := len(x.keys()) == 0; gone && k.Err() == nil {
			t.Fatal("the key has gone, and its holder believes to have it")
		}
	}
	require.NoError(t, k.Release())
	require.Empty(t, x.keys())
}
