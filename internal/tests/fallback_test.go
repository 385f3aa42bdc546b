package tests

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// hangingDials makes a client's dials hang while hang is set.
func hangingDials(hang *atomic.Bool) func(*redis.Options) {
	return func(o *redis.Options) {
		dial := o.Dialer
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if hang.Load() {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return dial(ctx, network, addr)
		}
	}
}

// No new connection can be made, but the client's pool has one that works.
func TestPoolStandsInForSlowDial(t *testing.T) {
	for name, opts := range map[string][]Option{"plain": nil, "WithReplicas": {WithReplicas(1, time.Second), WithAcknowledgedRenewals()}} {
		t.Run(name, func(t *testing.T) {
			networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
				n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Raw(faultproxy.IntReply(1))})
				var hang atomic.Bool
				client := n.client(t, hangingDials(&hang))
				require.NoError(t, client.Ping(t.Context()).Err())
				hang.Store(true)
				o := tryAcquire(t.Context(), newTestLocker(t, client), "k", opts...)
				require.Less(t, o.took, time.Second)
				staysHeld(t, 2*defaultTTL, o.lock(t))
				releaseHeld(t, o.k)
			})
		})
	}
}

// A connection that is due for replacement serves renewals until its successor works. It may lead to a former primary, so
// it takes no locks.
func TestConnectionServesUntilReplaced(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		var hang atomic.Bool
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Raw(faultproxy.IntReply(1))})
		client := n.client(t, hangingDials(&hang), func(o *redis.Options) { o.ConnMaxLifetime, o.DialTimeout = 5*time.Second, time.Minute })
		l := newTestLocker(t, client)
		k := hold(t, l, "k", WithTTL(3*time.Second))
		acknowledged := hold(t, l, "acknowledged", WithReplicas(1, time.Second), WithAcknowledgedRenewals())
		hang.Store(true)
		staysHeld(t, 2*defaultTTL, k, acknowledged)
		tryAcquire(t.Context(), l, "other").fails(t, ErrUnavailable)
		hang.Store(false)
		before := m.TotalConnectionCount()
		staysHeld(t, defaultTTL, k)
		require.Greater(t, m.TotalConnectionCount(), before)
		releaseHeld(t, k)
	})
}

// The only connection is busy all the time, and no other can be made.
func TestRenewalsShareTheOnlyConnection(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		var hang atomic.Bool
		l := newTestLocker(t, n.client(t, hangingDials(&hang)))
		k := hold(t, l, "held", WithTTL(3*time.Second))
		hang.Store(true)
		n.Slow(17 * time.Millisecond)
		cycles(t, l, 8, 150)
		hang.Store(false) // a release cancels a renewal in flight, which may cost the connection
		releaseHeld(t, k)
	})
}

// Handshakes that hang do not keep the Locker from connecting when new ones work again.
func TestHandshakesHangForAWhile(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		healthy := time.Now().Add(20 * time.Second)
		client := n.client(t, func(o *redis.Options) {
			o.OnConnect = func(ctx context.Context, _ *redis.Conn) error {
				if time.Now().Before(healthy) {
					<-ctx.Done()
				}
				return ctx.Err()
			}
		})
		hold(t, newTestLocker(t, client), "k")
		require.WithinRange(t, time.Now(), healthy, healthy.Add(time.Second))
	})
}

// A connection that takes long to make is kept, although the command that asked for it has gone through the pool.
func TestSlowConnectionIsKept(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		client := n.client(t, func(o *redis.Options) {
			o.OnConnect = func(context.Context, *redis.Conn) error { time.Sleep(600 * time.Millisecond); return nil }
		})
		require.NoError(t, client.Ping(t.Context()).Err())
		l := newTestLocker(t, client, WithGrace(0))
		warm(t, l)
		time.Sleep(2 * time.Second)
		tryAcquire(t.Context(), l, "k").after(t, 0).lock(t)
	})
}

// A member of a Cluster is replaced under its old name, and redirects to that very name.
func TestClusterMemberKeepsItsName(t *testing.T) {
	bubble(t, func(t *testing.T, _ *miniredis.Miniredis) {
		const name = "192.0.2.1:1" // in memory
		nets := servers(t, 2)
		var named atomic.Int32
		l := newTestLocker(t, closeAtEnd(t, redis.NewClusterClient(&redis.ClusterOptions{
			Protocol: 2, DisableIdentity: true, PoolSize: enoughConns,
			Dialer: func(ctx context.Context, network, _ string) (net.Conn, error) {
				return nets[named.Load()].dial(ctx, network, "")
			},
			ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
				return []redis.ClusterSlot{{End: keyspace.Slots - 1, Nodes: []redis.ClusterNode{{Addr: name}}}}, nil
			},
		})))
		warm(t, l)
		named.Store(1)
		nets[0].m.Server().SetPreHook(func(c *server.Peer, _ string, _ ...string) bool {
			c.WriteError("MOVED 1 " + name)
			return true
		})
		requireOwner(t, nets[1].m, tryAcquire(t.Context(), l, "k").lock(t))
	})
}

// An entry is back in the queue after its owner has given up, as after a late call. The lock that it is handed is released.
func TestUnwantedGrantIsReleased(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		holder, waiter, admin := memLocker(t, m), memLocker(t, m), memClient(t, m)
		k := hold(t, holder, "k")
		gaveUp := acquiring(t.Context(), waiter, "k", WithWait(time.Second))
		time.Sleep(time.Second - slack)
		owner, _, _ := entryOf(t, admin, "k")
		entry := m.HGet("{k}:waiters", owner)
		(<-gaveUp).fails(t, ErrNotAcquired)
		time.Sleep(slack)
		require.NoError(t, admin.ZAdd(t.Context(), "{k}:queue", redis.Z{Score: 1, Member: owner}).Err())
		m.HSet("{k}:waiters", owner, entry)
		require.NoError(t, k.Release())
		time.Sleep(slack)
		require.False(t, m.Exists("k"))
	})
}

// A waiter that gives up while its hash slot is moving leaves the queue.
func TestWaiterLeavesMovingSlot(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 2)
	l := newTestLocker(t, set.Client())
	for i, kind := range [][]Option{nil, {WithLimit(1)}} {
		key := fmt.Sprint("k", i)
		slot := keyspace.Slot(key)
		owner := set.SlotOwner(slot)
		hold(t, l, key, kind...)
		ctx, cancel := context.WithCancel(t.Context())
		got := acquiring(ctx, l, key, kind...)
		queued(t, set.Nodes[owner].Admin(), key, 1)
		names, _ := keyspace.CompanionsOf(key)
		set.BeginMove(slot, 1-owner)
		cancel()
		allCancelled(t, []<-chan outcome{got})
		redistest.Eventually(t, patience, "the entry is gone", func() bool { // and does not merely expire
			admin := set.Nodes[owner].Admin()
			admin.Persist(t.Context(), names.Queue)
			return !slices.Contains(set.Nodes[owner].Keys(), names.Queue)
		})
	}
}
