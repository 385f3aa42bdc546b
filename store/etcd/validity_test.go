package etcd

import (
	"context"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/clock"
)

// The server may start a lease as soon as the request is sent. The test compares only the order of events, so it needs no delays.
func TestLeaseCountsFromBeforeEachRequest(t *testing.T) {
	t.Parallel()
	const ttl = time.Hour
	f := start(t, 1).faults()
	s := bareStore(t, f.client())
	t.Cleanup(func() { s.Drain(time.Second) })

	var lastSent atomic.Int64
	isGrantOrTxn := func(req any) bool {
		_, isTxn := req.(*pb.TxnRequest)
		return isTxn || grants(req)
	}
	f.inject(math.MaxInt, isGrantOrTxn, func(ctx context.Context, send func(context.Context) error) error {
		lastSent.Store(int64(clock.Now()))
		return send(ctx)
	})
	latestExpiry := func() clock.Instant { return clock.Instant(lastSent.Load()).Add(ttl) }

	granted, err := s.grant(t.Context(), seconds(ttl))
	require.NoError(t, err)
	require.LessOrEqual(t, granted.until, latestExpiry(), "a new lease")

	renewing := s.startRenewal(t.Context(), granted)
	started := clock.Now()
	renewed := <-renewing
	require.NoError(t, renewed.err)
	require.LessOrEqual(t, renewed.until, started.Add(ttl), "a renewal during an acquisition")

	r := holdfast.Request{Lease: holdfast.Lease{Key: "k", Owner: "waiter/1", TTL: ttl}}
	require.NoError(t, s.Await(t.Context(), r))
	asked := clock.Now()
	g, err := s.Acquire(t.Context(), r)
	require.NoError(t, err)
	require.Positive(t, g.Left, "a waiter's lease has begun before its turn")
	require.LessOrEqual(t, asked.Add(g.Left), latestExpiry(), "a waiter's lease")

	// The first renewal replaces the lease, which was granted before the store knew the raft term.
	for range 2 {
		require.NoError(t, s.Renew(t.Context(), []holdfast.Lease{r.Lease})[0])
		held, _ := s.leases.of(r.Lease)
		require.LessOrEqual(t, held.until, latestExpiry(), "a holder's renewal")
	}
}
