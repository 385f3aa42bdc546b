package etcd

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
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
	x.awaitLeases(func() int { return 0 })
	close(gate)
	sent.Wait()
	require.Empty(t, x.keys())
	require.NoError(t, take(t, other, "k").Release())
}

// heldInBareStore starts a cluster, and takes a lock through faults without a Locker.
func heldInBareStore(t *testing.T, ttl time.Duration) (*cluster, *faults, *etcdStore, holdfast.Lease) {
	x := start(t, 1)
	f := x.faults()
	s := bareStore(t, f.client())
	t.Cleanup(func() { s.Drain(time.Second) })
	l := holdfast.Lease{Key: "k", Owner: "x/1", TTL: ttl}
	_, err := s.Acquire(t.Context(), holdfast.Request{Lease: l})
	require.NoError(t, err)
	return x, f, s, l
}

// A call that names an owner with another key does not give away the lease of the lock that it holds.
func TestOwnerWithAnotherKey(t *testing.T) {
	t.Parallel()
	x, _, s, held := heldInBareStore(t, time.Hour)
	ctx, free := t.Context(), held
	free.Key = "free"
	kept := free
	kept.TTL, kept.Keep = 2*time.Hour, time.Hour
	_, shared := s.Share(ctx, holdfast.Request{Lease: free})
	for _, err := range []error{shared, s.Renew(ctx, []holdfast.Lease{free})[0], s.Extend(ctx, kept), s.Release(ctx, free), s.Release(ctx, kept)} {
		require.ErrorIs(t, err, holdfast.ErrLost)
	}
	s.Drain(patience) // It waits for the leases that are being revoked.
	require.Equal(t, []string{namesOf(held).own}, x.keys())
}

// Two releases of an owner can overlap. The one that finds the key gone passes the lease on to another lock, which the late
// reply to the other release must not cost its key.
func TestOverlappingReleases(t *testing.T) {
	t.Parallel()
	x, f, s, first := heldInBareStore(t, time.Minute)
	ctx, next := t.Context(), holdfast.Lease{Key: "next", Owner: "x/2", TTL: first.TTL}
	type slow struct{}
	gate, released := make(chan struct{}), make(chan error, 1)
	f.inject(1000, deletes, func(ctx context.Context, send func(context.Context) error) error {
		err := send(ctx)
		if ctx.Value(slow{}) != nil {
			<-gate
		}
		return err
	})
	go func() { released <- s.Release(context.WithValue(ctx, slow{}, true), first) }() // ends with the gate
	x.awaitKeys(0, "the first release has run")
	_ = s.Release(ctx, first)
	_, err := s.Acquire(ctx, holdfast.Request{Lease: next})
	close(gate)
	require.NoError(t, err)
	<-released        //nolint:errcheck // This only waits for the end.
	s.Drain(patience) // It waits for the leases that are being revoked.
	require.Equal(t, []string{namesOf(next).own}, x.keys())
}

// An Extend that arrives late gives the key the lease that was granted for it, which must not end
// before the holder's validity does.
func TestLateExtend(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x, f, s, l := heldInBareStore(t, time.Minute)
	gate := make(chan struct{})
	var sent sync.WaitGroup
	f.inject(1000, puts, late(gate, &sent))
	l.TTL = 30 * time.Second
	require.Error(t, s.Extend(t.Context(), l)) // whose tries pause for over 2 s, in which its lease grows old
	f.clear()
	renewed := time.Now()
	require.NoError(t, s.Renew(t.Context(), []holdfast.Lease{l})[0])
	close(gate)
	sent.Wait()
	left := x.leaseOf(namesOf(l).own)
	require.GreaterOrEqual(t, time.Since(renewed)+time.Duration(left.TTL+1)*time.Second, l.TTL)
	require.NoError(t, s.Release(t.Context(), l))
	require.Empty(t, x.keys())
}

// A lease that outlives its failed release, as it does in an outage of the cluster, is revoked when that replies again.
func TestRevivedLease(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x, f, s, l := heldInBareStore(t, time.Hour)
	s.leases.change(l, func(c *ownerState) { c.until = clock.Now() }) // as if the outage had lasted for an hour
	f.inject(1000, deletes, loseRequest)
	f.inject(2, revokes, func(context.Context, func(context.Context) error) error { return context.DeadlineExceeded })
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	require.Error(t, s.Release(ctx, l))
	x.awaitKeys(0, "the lock is free")
}

func TestOutageIsLogged(t *testing.T) {
	storetest.OutageIsLogged(t, func(t *testing.T, dialer storetest.Dialer, log holdfast.Option) (*holdfast.Locker, error) {
		dial := grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", addr) })
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{"127.0.0.1:1"}, DialOptions: []grpc.DialOption{dial}, Logger: zap.NewNop()})
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Close() })
		return New(client, log)
	})
}
