package tests

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/lua"
)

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

// acknowledged waits until a write is acknowledged by a replica.
func acknowledged(t *testing.T, primary *redistest.Server) {
	t.Helper()
	conn := primary.Admin().Conn()
	defer func() { _ = conn.Close() }()
	redistest.Eventually(t, patience, "a replica acknowledges a write", func() bool {
		return conn.Set(t.Context(), "probe", "", time.Millisecond).Err() == nil &&
			conn.Wait(t.Context(), 1, 100*time.Millisecond).Val() == 1
	})
}

// Too few acknowledgements give the lock back, and say how many came.
func TestReplicasAcknowledge(t *testing.T) {
	redistest.Long(t)
	primary := parallelServer(t)
	replica := redistest.Start(t, redistest.ReplicaOf(primary))
	acknowledged(t, primary)
	enough, few := WithReplicas(1, 10*time.Second), WithReplicas(1, 50*time.Millisecond)
	for _, opts := range [][]Option{nil, {WithFencing()}} {
		l := newTestLocker(t, primary.Client(), append(opts, WithTTL(time.Hour))...)
		k := hold(t, l, "k", enough)
		require.Equal(t, k.Owner(), replica.Admin().Get(t.Context(), "k").Val())
		require.NoError(t, k.Release())

		replica.Stop()
		_, err := l.Acquire(t.Context(), "k", few)
		lack := errorAs[*ReplicaError](t, err)
		require.Equal(t, ReplicaError{Acked: 0, Wanted: 1}, *lack)
		require.ErrorIs(t, err, ErrUnavailable)
		absent(t, primary, "k")
		replica.Cont()
		require.NoError(t, hold(t, l, "k", enough).Release())
	}
	l := newTestLocker(t, primary.Client(), WithReplicas(2, 200*time.Millisecond))
	redistest.Eventually(t, patience, "the one replica is counted", func() bool {
		_, err := l.Acquire(t.Context(), "k")
		return strings.Contains(errorAs[*ReplicaError](t, err).Error(), "1 of 2 replicas")
	})
}

// After a failover pooled connections may lead to the old primary, a read-only replica that does not
// know the lock. What it says of the lock is no answer: nothing is lost, and nothing is released.
func TestReplicaDoesNotTellOfLoss(t *testing.T) {
	s := parallelServer(t)
	admin := s.Admin()
	l := newTestLocker(t, s.Client(), WithGrace(0)) // which would put the lock back in the end
	k := hold(t, l, "k")
	theirs := hold(t, l, "theirs")

	require.NoError(t, admin.ReplicaOf(t.Context(), "127.0.0.1", fmt.Sprint(redistest.FreePort(t))).Err())
	require.NoError(t, admin.ConfigSet(t.Context(), "replica-read-only", "no").Err())
	require.NoError(t, admin.Del(t.Context(), "k").Err())
	require.NoError(t, admin.Set(t.Context(), "theirs", "somebody/1", 0).Err())
	require.NoError(t, admin.ConfigSet(t.Context(), "replica-read-only", "yes").Err())

	store := l.Store()
	for _, lock := range []*Lock{k, theirs} {
		lease := Lease{Key: lock.Key(), Owner: lock.Owner(), TTL: defaultTTL}
		for name, err := range map[string]error{
			"renew": store.Renew(t.Context(), []Lease{lease})[0], "extend": store.Extend(t.Context(), lease),
			"release": store.Release(t.Context(), lease), "detach": redisStoreOf(l).Detach(t.Context(), lease, ""),
		} {
			require.ErrorContains(t, err, "READONLY", "%s %s", name, lock.Key())
			require.NotErrorIs(t, err, ErrLost, "%s %s", name, lock.Key())
		}
		require.NoError(t, lock.Err(), lock.Key())
	}
	attach(t.Context(), l, "k", k.Owner()).fails(t, ErrUnavailable)

	require.NoError(t, admin.ReplicaOf(t.Context(), "NO", "ONE").Err())
	require.ErrorIs(t, k.Release(), ErrLost, "a primary knows")
}

// What an attempt with too few acknowledgements does about it never hits the lock
// that a later attempt of the same Acquire has been granted.
func TestLateCleanUpOfReplicas(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		waits := faultproxy.Command("WAIT")
		hung := n.onNext(waits, faultproxy.HoldReply()) // which is that of a server without replicas
		acked := n.Inject(faultproxy.Rule{Match: waits, Do: faultproxy.Raw(faultproxy.IntReply(1))})
		client := n.client(t, func(o *redis.Options) { o.ReadTimeout = -1 })
		k := hold(t, newTestLocker(t, client, WithTTL(time.Hour), WithReplicas(1, 500*time.Millisecond)), "k")
		require.Equal(t, 1, hung.Fired())
		require.Positive(t, acked.Fired())
		hung.Release() // the first attempt goes on, and has too few acknowledgements
		time.Sleep(20 * time.Second)
		requireOwner(t, m, k)
		releaseHeld(t, k)
	})
}

// A timeout of WithReplicas longer than the limit of a plain attempt is waited for.
func TestReplicasLongTimeout(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Raw(faultproxy.IntReply(1))})
		far := n.memory.NewProxy(t, n.Addr())
		far.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Delay(attemptLimit + time.Second)})
		client := n.client(t, func(o *redis.Options) { o.Addr = far.Addr() })
		k := tryAcquire(t.Context(), newTestLocker(t, client, WithReplicas(1, attemptLimit+3*time.Second)), "k").lock(t)
		require.NoError(t, k.Release())
	})
}

// A wrapped client cannot be asked for its servers, and WithReplicas says so
// before anything is sent.
func TestReplicasOfUnknownClient(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, struct{ redis.UniversalClient }{s.Client()})
	s.ResetStats()
	acquire(t.Context(), l, "k", WithReplicas(1, time.Second)).fails(t, ErrInvalid)
	stats := s.CommandStats()
	require.Zero(t, stats["eval"]+stats["evalsha"]+stats["set"])
}

// One WAIT follows each batch of renewals. When the replicas stop acknowledging, those locks are lost within their validity,
// and others go on.
func TestAcknowledgedRenewals(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		acks := n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Raw(faultproxy.IntReply(1))})
		l := newTestLocker(t, n.client(t))
		plain := hold(t, l, "plain")
		locks := held(t, l, 10, WithReplicas(1, time.Second), WithAcknowledgedRenewals(), WithHoldAfterCancel(0))
		staysHeld(t, defaultTTL+time.Second, locks...)
		require.Equal(t, len(locks)+3, acks.Fired())

		acks.Remove()
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.Raw(faultproxy.IntReply(0))})
		end := locks[0].ValidUntil()
		requireError(t, locks[0].Extend(timeoutAfter(t, time.Second), time.Hour), ErrUnavailable, context.DeadlineExceeded, "0 of 1 replicas")
		for i, k := range locks {
			require.WithinDuration(t, end, ends(k), 0)
			require.ErrorContains(t, k.Err(), "0 of 1 replicas")
			giveUp := []func() error{k.Release, k.Detach}[i%2]
			requireError(t, giveUp(), ErrLost, "0 of 1 replicas") // the key was there, but maybe on a former primary
			require.False(t, m.Exists(k.Key()))
		}
		releaseHeld(t, plain)

		acknowledging := newTestLocker(t, n.client(t), WithReplicas(1, time.Second), WithAcknowledgedRenewals())
		exempt := hold(t, acknowledging, "exempt", WithReplicas(0, 0), WithoutRenewal())
		ends(exempt)
		require.NoError(t, exempt.Release(), "its lease has merely run out")
	})
}

// A retry finds the lock that its first try has taken. The replicas' acknowledgement covers that only together with a renewal.
func TestRetryWithReplicasNeedsItsRenewal(t *testing.T) {
	for want, fault := range map[string]faultproxy.Action{
		"lost before the replicas acknowledged it": faultproxy.RawInstead(faultproxy.ArrayReply(faultproxy.IntReply(0))),
		"no right": faultproxy.Refuse("NOPERM no right"),
	} {
		networkBubble(t, func(t *testing.T, _ *miniredis.Miniredis, n *network) {
			s := n.warmLocker(t, -1).Store()
			n.Inject(faultproxy.Rule{Match: faultproxy.Command("WAIT"), Do: faultproxy.RawInstead(faultproxy.IntReply(1))})
			r := Request{Lease: Lease{Key: "k", Owner: "holder/1", TTL: time.Minute}, Replicas: 1, ReplicaLimit: time.Second}
			_, err := s.Acquire(t.Context(), r)
			require.NoError(t, err)
			n.onNext(runsScript(lua.Renew), fault)
			_, err = s.Acquire(t.Context(), r)
			require.ErrorContains(t, err, want)
			require.NotErrorIs(t, err, ErrLost)
		})
	}
}
