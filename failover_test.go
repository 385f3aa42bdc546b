package holdfast

import (
	"context"
	"fmt"
	"net"
	"strings"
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

// In a managed failover the address moves to the replica, and connections to the old primary live on. That one is
// read-only, and for a while knows nothing of the new one's locks.
func TestManagedFailovers(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes seconds")
	}
	t.Parallel()
	ctx, pair := t.Context(), redistest.StartN(t, 2, redistest.WithConfig("repl-diskless-sync", "no", "hz", "100"))
	address, silent := faultproxy.New(t, pair[0].Addr()), faultproxy.New(t, pair[0].Addr())
	silent.Hang()
	follow := func(s *redistest.Server, addr string) {
		host, port, _ := strings.Cut(addr, ":")
		require.NoError(t, s.Admin().Do(ctx, "replicaof", host, port).Err())
	}
	process := func() *Locker {
		return newTestLocker(t, pair[0].Client(func(o *redis.Options) { o.Addr = address.Addr() }), WithRenewEvery(50*time.Millisecond))
	}
	a, b := process(), process()
	lasting := held(t, a, 15)
	const failovers = 20
	for i := range failovers {
		old, next := pair[i%2], pair[(i+1)%2]
		follow(next, old.Addr())
		before := hold(t, a, "handed")
		waiter := acquiring(ctx, b, "handed")
		queued(t, old.Admin(), "handed", 1)
		redistest.Eventually(t, patience, "the replica has it", func() bool { return next.Admin().Get(ctx, "handed").Val() == before.Owner() })

		follow(old, silent.Addr())
		during := acquiring(ctx, a, fmt.Sprint("during", i))
		follow(next, "no:one")
		address.SetBackend(next.Addr())

		k := granted(t, during, patience)
		require.NoError(t, before.Release())
		renewed(t, append(lasting, k)...)
		passThrough(t, k, patience, waiter)
	}
	releaseHeld(t, lasting...)
	nothingLeft(t, pair[failovers%2])
}

// A dead primary never says MOVED. Locks and subscriptions must find its successor nevertheless.
func TestClusterPrimaryIsReplaced(t *testing.T) {
	for name, die := range map[string]func(*faultproxy.Proxy){"killed": (*faultproxy.Proxy).Down, "vanished": (*faultproxy.Proxy).Hang} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				old := servers(t, 1)[0]
				members := map[string]*network{"192.0.2.1:1": old, "192.0.2.1:2": newNetwork(t, old.m)} // in memory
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
				k := hold(t, process(), "k")
				waiter := acquiring(t.Context(), process(), "k")
				time.Sleep(8 * time.Second)
				die(old.Proxy)
				time.Sleep(5 * time.Second)
				primary.Store("192.0.2.1:2")
				staysHeld(t, 30*time.Second, k)
				handOver(t, k, waiter, time.Nanosecond)
			})
		})
	}
}

// Blocking reads have used up the pool of the client.
func TestPoolIsBusy(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes seconds")
	}
	t.Parallel()
	for name, client := range map[string]func(*testing.T) (redis.UniversalClient, *redistest.Server){
		"sentinel": func(t *testing.T) (redis.UniversalClient, *redistest.Server) {
			set := redistest.StartSentinel(t)
			return set.Client(func(o *redis.FailoverOptions) { o.PoolSize = 1 }), set.Primary
		},
		"cluster": func(t *testing.T) (redis.UniversalClient, *redistest.Server) {
			set := redistest.StartCluster(t, 1)
			return set.Client(func(o *redis.ClusterOptions) { o.PoolSize = 1 }), set.Nodes[0]
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, s := client(t)
			go c.BLPop(t.Context(), 0, "jobs") // ends with the client
			redistest.Eventually(t, patience, "the read blocks", func() bool {
				return strings.Contains(s.Admin().Info(t.Context(), "clients").Val(), "blocked_clients:1")
			})
			k := hold(t, newTestLocker(t, c), "k", WithRenewEvery(20*time.Millisecond), WithWait(patience))
			renewed(t, k)
			require.NoError(t, k.Release())
		})
	}
}

// The primary is killed while locks are taken and released all the time. No lock that its successor has is
// lost, the work goes on there, and no key is left.
func TestFailoverUnderLoad(t *testing.T) {
	t.Parallel()
	t.Run("sentinel", func(t *testing.T) {
		t.Parallel()
		set := redistest.StartSentinel(t)
		failOverUnderLoad(t, set.Client(), set.Replica, func() {
			set.Primary.Kill()
			set.WaitFailover(patience)
		})
	})
	t.Run("cluster", func(t *testing.T) {
		t.Parallel()
		set := redistest.StartCluster(t, 1)
		replica := set.AddReplica(0)
		client := set.Client(func(o *redis.ClusterOptions) { o.Addrs = append(o.Addrs, replica.Addr()) })
		failOverUnderLoad(t, client, replica, func() {
			set.Nodes[0].Kill()
			require.NoError(t, replica.Admin().Do(t.Context(), "cluster", "failover", "takeover").Err())
		})
	})
}

func failOverUnderLoad(t *testing.T, client redis.UniversalClient, successor *redistest.Server, failOver func()) {
	const workers = 8
	l := renewingLocker(t, client)
	lasting := held(t, l, 20)
	redistest.Eventually(t, patience, "the replica has the locks", func() bool {
		return successor.Admin().DBSize(t.Context()).Val() == int64(len(lasting))
	})
	var cycles atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	load := inBackground(func() bool {
		together(workers, func(i int) {
			for ctx.Err() == nil { // a release that was not replicated leaves its key for this TTL
				if l.Do(ctx, fmt.Sprint("load", i/2), noWork, WithTTL(3*time.Second)) == nil {
					cycles.Add(1)
				}
				time.Sleep(5 * time.Millisecond)
			}
		})
		return true
	})
	goesOn := func() {
		before := cycles.Load()
		redistest.Eventually(t, patience, "locks are taken and released", func() bool { return cycles.Load() > before+10*workers })
	}
	goesOn()
	failOver()
	goesOn()
	renewed(t, lasting...)
	stop()
	<-load
	releaseHeld(t, lasting...)
	nothingLeft(t, successor)
}
