package holdfast

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/deadlock"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A Cluster client that reads from replicas has one here that has received nothing.
func TestReadsGoToThePrimary(t *testing.T) {
	primary := parallelServer(t)
	lagging := redistest.Start(t)
	client := closeAtEnd(t, redis.NewClusterClient(&redis.ClusterOptions{
		ReadOnly: true,
		ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
			return []redis.ClusterSlot{{End: 16383, Nodes: []redis.ClusterNode{{Addr: primary.Addr()}, {Addr: lagging.Addr()}}}}, nil
		},
	}))
	ctx, l := t.Context(), newTestLocker(t, client)
	k := hold(t, l, "k")
	require.ErrorIs(t, client.Get(ctx, "k").Err(), redis.Nil, "the client's own reads go to the replica")

	wait := deadlock.Record{Key: "k", Owner: k.Owner(), For: "other", Place: "waiter"}
	require.NoError(t, l.redis.Note(ctx, "id", []deadlock.Record{wait}, patience))
	state, records, err := l.redis.Look(ctx, "k")
	require.NoError(t, err)
	require.Equal(t, []string{k.Owner()}, state.Owners)
	require.Len(t, records, 1)

	require.NoError(t, primary.Admin().ZAdd(ctx, "{other}:queue", redis.Z{Member: wait.Place}).Err())
	isQueued, err := l.redis.Queued(ctx, wait)
	require.NoError(t, err)
	require.True(t, isQueued)

	for _, lock := range []*Lock{k, hold(t, l, "no}companions")} {
		info, err := l.Inspect(ctx, lock.Key())
		require.NoError(t, err)
		require.Equal(t, lock.Owner(), info.Owner)
	}
}
