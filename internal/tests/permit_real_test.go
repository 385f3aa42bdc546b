package tests

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The primary dies, and its successor has none of the backlog's keys, permits or queues. The running jobs keep their permits,
// the waiting calls keep what they have, and each job runs once, within both limits.
func TestBacklogForPermitsOutlastsAFailover(t *testing.T) {
	t.Parallel()
	t.Run("Sentinel", func(t *testing.T) {
		t.Parallel()
		set := redistest.StartSentinel(t)
		backlogThroughAFailover(t, set.Replica, func() redis.UniversalClient { return set.Client() }, func() func() { return cutOffReplica(t, set) })
	})
	t.Run("Cluster", func(t *testing.T) {
		t.Parallel()
		set := redistest.StartCluster(t, 1)
		replica, ctx := set.AddReplica(0), t.Context()
		client := func() redis.UniversalClient {
			return set.Client(func(o *redis.ClusterOptions) { o.Addrs = []string{replica.Addr()} })
		}
		backlogThroughAFailover(t, replica, client, func() func() {
			require.NoError(t, replica.Admin().ConfigSet(ctx, "masterauth", "wrong").Err())
			require.NoError(t, replica.Admin().ConfigSet(ctx, "masteruser", "nobody").Err())
			require.NoError(t, set.Nodes[0].Admin().ClientKillByFilter(ctx, "TYPE", "replica").Err())
			return func() {
				set.Nodes[0].Kill()
				require.NoError(t, replica.Admin().Do(ctx, "cluster", "failover", "takeover").Err())
			}
		})
	})
}

// backlogThroughAFailover plays that scene. loseWrites keeps all later writes from next, and returns what makes next the primary.
// One Locker has all calls: it restores its locks before it asks for any other, however busy the machine is.
func backlogThroughAFailover(t *testing.T, next *redistest.Server, client func() redis.UniversalClient, loseWrites func() (failOver func())) {
	const jobs, tenants, each, overall = 60, 3, 2, 4
	l := newTestLocker(t, client(), WithTTL(time.Hour))
	hold(t, l, "warm")
	replicated(t, next, "warm")
	failOver := loseWrites()

	var all crowding
	var ofTenant [tenants]crowding
	var calls sync.WaitGroup
	defer calls.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	blocked, finish := context.WithCancel(ctx)
	defer finish()
	for i := range jobs {
		fn := all.around(ofTenant[i%tenants].around(func(ctx context.Context) error {
			<-blocked.Done()
			return ctx.Err()
		}))
		calls.Go(func() {
			assert.NoError(t, l.Do(ctx, fmt.Sprint("video:", i), fn, WithPermit(fmt.Sprint("tenant:", i%tenants), each), WithPermit("all", overall)))
		})
	}
	standsInLine := func() bool {
		holders, waiters := 0, 0
		for _, key := range []string{"all", "tenant:0", "tenant:1", "tenant:2"} {
			info, _ := l.Inspect(ctx, key) // It fails until the client has found the new primary.
			holders, waiters = holders+len(info.Holders), waiters+len(info.Waiters)
		}
		return holders == overall+tenants*each && waiters == jobs-overall
	}
	redistest.Eventually(t, patience, "the backlog stands in line", standsInLine)
	failOver()
	redistest.Eventually(t, patience, "the backlog stands in line on the new primary", standsInLine)
	finish()
	calls.Wait()
	require.Equal(t, jobs, all.begun)
	require.Equal(t, overall, all.peak)
	require.Equal(t, each, max(ofTenant[0].peak, ofTenant[1].peak, ofTenant[2].peak))
}
