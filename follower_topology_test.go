package holdfast

import (
	"context"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// After a Sentinel failover, followers and waiters get their keys, and subscribe at the new primary.
func TestFollowersThroughSentinelFailover(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*testing.T, *redistest.SentinelSet){
		"planned": func(t *testing.T, set *redistest.SentinelSet) {
			require.NoError(t, set.Sentinels[0].Admin().Do(t.Context(), "SENTINEL", "FAILOVER", set.MasterName).Err())
		},
		"killed":  func(_ *testing.T, set *redistest.SentinelSet) { set.Primary.Kill() },
		"stopped": func(_ *testing.T, set *redistest.SentinelSet) { set.Primary.Stop() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			set := redistest.StartSentinel(t)
			followMove(t, func() redis.UniversalClient { return set.Client() }, set.Primary, set.Replica, func() {
				redistest.Eventually(t, patience, "the replica has the locks", func() bool {
					return set.Replica.Admin().Exists(t.Context(), "k", "{k}other").Val() == 2
				})
				fail(t, set)
				set.WaitFailover(patience)
			})
		})
	}
}

func TestFollowersThroughSlotMove(t *testing.T) {
	t.Parallel()
	redistest.NeedVersion(t, 7, 0) // for sharded channels
	set := redistest.StartCluster(t, 2)
	slot := keyspace.Slot("k")
	from := set.SlotOwner(slot)
	followMove(t, func() redis.UniversalClient { return set.Client() }, set.Nodes[from], set.Nodes[1-from], func() {
		set.MoveSlot(slot, 1-from)
	})
}

// A Cluster failover loses the key. The dead primary never says MOVED.
func TestFollowersThroughClusterFailover(t *testing.T) {
	for name, fault := range map[string]struct {
		die    func(*faultproxy.Proxy)
		within time.Duration
	}{
		"killed":   {(*faultproxy.Proxy).Down, 2 * time.Second},
		"vanished": {(*faultproxy.Proxy).Hang, attemptLimit + 2*time.Second}, // a command in flight must time out first
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := servers(t, 2)
				members := map[string]*network{"192.0.2.1:1": nodes[0], "192.0.2.1:2": nodes[1]} // in memory
				var primary atomic.Value
				primary.Store("192.0.2.1:1")
				process := func() *Locker {
					c := redis.NewClusterClient(&redis.ClusterOptions{
						Protocol: 2, DisableIdentity: true, PoolSize: enoughConns,
						Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
							return members[addr].dial(ctx, network, "")
						},
						ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
							return []redis.ClusterSlot{{End: keyspace.Slots - 1, Nodes: []redis.ClusterNode{{Addr: primary.Load().(string)}}}}, nil
						},
					})
					return newTestLocker(t, closeAtEnd(t, c))
				}
				leader, leads := leadOnce(t, process()), make(chan int, 1)
				campaign(t, process(), 1, leads)
				owner := watchLeaders(t, process())
				hold(t, process(), "other")
				waiter := acquiring(t.Context(), process(), "other")
				time.Sleep(8 * time.Second)
				fault.die(nodes[0].Proxy)
				time.Sleep(5*time.Second + rand.N(10*time.Second))
				primary.Store("192.0.2.1:2")
				time.Sleep(fault.within)
				require.Len(t, leads, 1)
				require.Len(t, waiter, 1)
				require.NotEqual(t, leader.Owner(), owner())
				require.Error(t, leader.Err())
			})
		})
	}
}

// followMove starts a leader, a follower, Leaders, a holder and a waiter, and then calls move, which
// moves their keys to another server.
func followMove(t *testing.T, client func() redis.UniversalClient, from, to *redistest.Server, move func()) {
	const otherKey = "{k}other"
	process := func() *Locker { return newTestLocker(t, client(), WithTTL(time.Hour)) }
	leader, leads := leadOnce(t, process()), make(chan int, 1)
	campaign(t, process(), 1, leads)
	owner := watchLeaders(t, process())
	holder, waiter := newTestLocker(t, client(), WithTTL(time.Hour), unsubscribed), newTestLocker(t, client(), unsubscribed)
	k := hold(t, holder, otherKey)
	got := acquiring(t.Context(), waiter, otherKey)
	queued(t, from.Admin(), otherKey, 1)
	redistest.Eventually(t, patience, "Leaders yields the leader", func() bool { return owner() == leader.Owner() })

	move()
	require.NoError(t, leader.Err())
	require.NoError(t, to.Admin().Del(t.Context(), "k", otherKey).Err())
	redistest.Eventually(t, patience, "the follower leads", func() bool { return len(leads) == 1 })
	next := granted(t, got, patience)
	redistest.Eventually(t, patience, "Leaders yields the next leader", func() bool {
		return owner() == to.Admin().Get(t.Context(), "k").Val()
	})
	_ = k.Release() // it was lost

	subscribers := func(channel string) int64 {
		n := to.Admin().PubSubNumSub(t.Context(), channel).Val()[channel]
		return n + to.Admin().PubSubShardNumSub(t.Context(), channel).Val()[channel]
	}
	redistest.Eventually(t, patience, "the new leader and Leaders subscribe at the new server", func() bool {
		return subscribers("holdfast:{k}:lead:k") >= 2
	})
	require.NoError(t, next.Release())
	redistest.Eventually(t, patience, "the waiter subscribes at the new server", func() bool {
		k := hold(t, holder, otherKey)
		got := acquiring(t.Context(), waiter, otherKey)
		queued(t, to.Admin(), otherKey, 1)
		_, _, channel := entryOf(t, to.Admin(), otherKey)
		subscribed := subscribers(channel) == 1
		passThrough(t, k, patience, got)
		return subscribed
	})
}
