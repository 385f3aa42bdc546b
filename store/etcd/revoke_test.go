package etcd

import (
	"context"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
)

const (
	roundTrip = 50 * time.Millisecond
	busyFor   = 20 * time.Second
)

// distantLeases revokes each lease in one round trip.
type distantLeases struct {
	clientv3.Lease

	mu      sync.Mutex
	revoked map[clientv3.LeaseID]bool
}

func (d *distantLeases) Revoke(ctx context.Context, id clientv3.LeaseID) (*clientv3.LeaseRevokeResponse, error) {
	sleep(ctx, roundTrip)
	d.mu.Lock()
	defer d.mu.Unlock()
	if ctx.Err() == nil {
		d.revoked[id] = true
	}
	return &clientv3.LeaseRevokeResponse{}, ctx.Err()
}

// freeAtFullSpeed frees leases of secs as fast as the store can release locks. It returns how many were freed and revoked.
func freeAtFullSpeed(t *testing.T, secs int64) (freed, revoked int) {
	server := &distantLeases{revoked: make(map[clientv3.LeaseID]bool)}
	client := clientv3.NewCtxClient(t.Context())
	client.Lease = server
	s := bareStore(t, client)
	s.log = slog.New(slog.DiscardHandler)
	for range busyFor / roundTrip {
		for range maxConcurrent {
			freed++
			owner := holdfast.Lease{Key: "k", Owner: "x/1"}
			s.leases.add(owner, lease{id: clientv3.LeaseID(freed), secs: secs})
			s.freeLeases(owner, clientv3.NoLease, clientv3.NoLease)
		}
		time.Sleep(roundTrip)
	}
	s.Drain(time.Minute)
	return freed, len(server.revoked)
}

func TestLongLeasesDoNotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		freed, revoked := freeAtFullSpeed(t, 3600)
		require.Equal(t, freed, revoked)
	})
}

// After an election each lock leaves a lease behind. Those that soon expire must not compete with the renewals.
func TestShortLeasesAreRevokedFewAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, revoked := freeAtFullSpeed(t, maxSpareTTL)
		require.Positive(t, revoked)
		require.LessOrEqual(t, revoked, maxRevoking*int((busyFor+revokeLimit)/roundTrip))
	})
}
