package etcd

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/clock"
)

// A waiter's turn comes, but it does not get the lock. Then its key is deleted, and somebody else takes the lock.
func TestTurnThatWasLost(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	s, other := bareStore(t, x.client()), x.locker(x.client())
	t.Cleanup(func() { s.Drain(time.Second) })
	request := func(key string) holdfast.Request {
		return holdfast.Request{Lease: holdfast.Lease{Key: key, Owner: "waiter/" + key, TTL: time.Hour}, Fencing: true}
	}
	loseTurn := func(t *testing.T, r holdfast.Request) {
		require.NoError(t, other.Break(t.Context(), r.Key, r.Owner))
		take(t, other, r.Key)
	}
	requireRefused := func(t *testing.T, r holdfast.Request) {
		_, err := s.Acquire(t.Context(), r)
		require.ErrorAs(t, err, new(*holdfast.HeldError))
	}

	t.Run("its attempt fails", func(t *testing.T) {
		r := request("failed")
		require.NoError(t, s.Await(t.Context(), r))
		c, _ := s.leases.of(r.Lease)
		s.leases.change(r.Lease, func(c *ownerState) { c.until = clock.Now().Add(r.TTL / 2) }) // as after a long wait
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		_, err := s.Acquire(canceled, r)
		require.Error(t, err)
		loseTurn(t, r)
		s.leases.raise(r.Lease, c.lease) // as by a renewal
		requireRefused(t, r)
	})
	t.Run("it waits again without an attempt", func(t *testing.T) {
		r := request("skipped")
		require.NoError(t, s.Await(t.Context(), r))
		loseTurn(t, r)
		brief, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		require.Error(t, s.Await(brief, r))
		requireRefused(t, r)
	})
}

// holdWithLateJoin gets the lock of r through the queue. A copy of the request that joins the queue stays in flight until comeBack
// is called.
func holdWithLateJoin(t *testing.T, f *faults, r holdfast.Request) (s *etcdStore, comeBack func()) {
	s = bareStore(t, f.client())
	t.Cleanup(func() { s.Drain(time.Second) })
	s.StopWatching() // as in a Locker that holds many locks
	gate := make(chan struct{})
	var sent sync.WaitGroup
	f.inject(1, puts, late(gate, &sent))
	require.NoError(t, s.Await(t.Context(), r))
	_, err := s.Acquire(t.Context(), r)
	require.NoError(t, err)
	return s, func() {
		close(gate)
		sent.Wait()
	}
}

// The request that joins the queue is sent twice. One copy arrives so late that it puts the key of a broken lock back, behind
// that of the next holder.
func TestKeyThatCameBackDoesNotHold(t *testing.T) {
	t.Parallel()
	for name, prolong := range map[string]func(context.Context, *etcdStore, holdfast.Lease) error{
		"Renew": func(ctx context.Context, s *etcdStore, l holdfast.Lease) error {
			return s.Renew(ctx, []holdfast.Lease{l})[0]
		},
		"Extend to another TTL": func(ctx context.Context, s *etcdStore, l holdfast.Lease) error {
			l.TTL *= 2
			return s.Extend(ctx, l)
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := start(t, 1)
			ctx, r := t.Context(), holdfast.Request{Lease: holdfast.Lease{Key: "k", Owner: "waiter/1", TTL: time.Hour}}
			s, comeBack := holdWithLateJoin(t, x.faults(), r)
			other := x.locker(x.client())
			require.NoError(t, other.Break(ctx, r.Key, r.Owner))
			take(t, other, r.Key)
			comeBack()
			require.Contains(t, x.keys(), namesOf(r.Lease).own)

			limited, cancel := context.WithTimeout(ctx, patience)
			defer cancel()
			require.ErrorIs(t, backend{s}.AwaitChange(limited, r.Lease), holdfast.ErrLost)
			require.ErrorIs(t, prolong(ctx, s, r.Lease), holdfast.ErrLost)
			x.awaitKeys(1, "only the next holder's key is left")
		})
	}
}

// A release finds the key that came back, and not the one with which the lock was granted.
func TestReleaseOfAKeyThatCameBack(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		keep   time.Duration
		shared bool
	}{
		"at once":                       {},
		"with a minimum hold":           {keep: time.Hour},
		"a reader, with a minimum hold": {keep: time.Hour, shared: true},
	} {
		t.Run(name, func(t *testing.T) {
			x := start(t, 1)
			r := holdfast.Request{Lease: holdfast.Lease{Key: "k", Owner: "waiter/1", TTL: time.Hour}}
			r.Shared = c.shared
			s, comeBack := holdWithLateJoin(t, x.faults(), r)
			other := x.locker(x.client())
			require.NoError(t, other.Break(t.Context(), r.Key, r.Owner))
			take(t, other, r.Key)
			comeBack()
			require.Contains(t, x.keys(), namesOf(r.Lease).own)

			r.Keep = c.keep
			var lost *holdfast.LostError
			require.ErrorAs(t, s.Release(t.Context(), r.Lease), &lost)
			require.Equal(t, holdfast.LostBroken, lost.Reason)
			require.NotContains(t, x.keys(), namesOf(r.Lease).own)
		})
	}
}

// The first try of a release deletes the key, but its reply is lost, and the key comes back before the retry.
func TestRetriedReleaseOfAKeyThatCameBack(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	f := x.faults()
	r := holdfast.Request{Lease: holdfast.Lease{Key: "k", Owner: "waiter/1", TTL: time.Hour}}
	s, comeBack := holdWithLateJoin(t, f, r)
	f.inject(1, deletes, func(ctx context.Context, send func(context.Context) error) error {
		defer comeBack()
		return loseReply(ctx, send)
	})
	require.NoError(t, s.Release(t.Context(), r.Lease))
	x.awaitKeys(0, "the key that came back is deleted")
}
