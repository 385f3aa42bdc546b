package table

import (
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The rows of this file check that locks go where the service's own commands go.

// wary is longer than a new Locker watches its server more closely, which would hide what an older one misses.
const wary = 3500 * time.Millisecond

// The old server stays up, and was never a primary of the new one.
func TestNameMovesWithAConnectionLifetime(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		old, next := redistest.Start(t), redistest.Start(t)
		name := faultproxy.NewStream(t, old.Addr())
		to := AtAddr(name.Addr())
		to.Lifetime = time.Second
		service := open(t, c, to)
		l := newLocker(t, service)
		lock := hold(t, l, "leader") // so the Locker's connection is never idle
		time.Sleep(wary)

		name.SetBackend(next.Addr())
		eventually(t, "the service's own commands have moved", func() bool {
			return service.Do(t.Context(), "set", "data", "1") == nil && next.Admin().Exists(t.Context(), "data").Val() == 1
		})
		eventually(t, "the lock has moved, or its holder is told", func() bool { return has(t, next, lock) || lock.Err() != nil })
		require.True(t, has(t, next, hold(t, l, "order")))
	})
}

func TestIdleConnectionsLeadToTheOldPrimary(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		const idle, grace = 60, 15 * time.Second // too short to try them one by one in periodic checks
		old := redistest.Start(t)
		next := old.StartReplica()
		name := faultproxy.NewStream(t, old.Addr())
		service := open(t, c, AtAddr(name.Addr()))
		l := newLocker(t, service, holdfast.WithGrace(grace))
		hold(t, l, "earlier")
		time.Sleep(wary)
		var blocked sync.WaitGroup
		for range idle {
			blocked.Go(func() { _ = service.Do(t.Context(), "blpop", "jobs", "1") })
		}
		blocked.Wait()

		do(t, next, "replicaof", "no", "one")
		lock := hold(t, l, "order") // which the new primary lacks
		name.SetBackend(next.Addr())
		do(t, old, "replicaof", "127.0.0.1", next.Port())
		rival := newLocker(t, open(t, GoRedis, AtServer(next)), holdfast.WithGrace(grace))
		require.Error(t, rival.Do(t.Context(), "order", noWork, holdfast.WithWait(time.Second))) // it begins the grace period
		eventually(t, "the lock is put back", func() bool {
			if !c.OwnConns { // the Locker moves with the pool, which drops a connection only when a write is refused
				_ = service.Do(t.Context(), "set", "data", "1")
			}
			return has(t, next, lock) || lock.Err() != nil
		})
		require.NoError(t, lock.Release())
	})
}

// A member that redis-cli has removed is reset, and then replies to CLUSTER SLOTS with an empty list.
func TestMemberIsRemoved(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		set := redistest.StartCluster(t, 1)
		member := set.AddReplica(0)
		do(t, set.Nodes[0], "set", "data", "1") // a replica is listed only once it has replicated something
		awaitReply(t, set.Nodes[0], fmt.Sprint(" ", member.Port(), " "), "cluster", "slots")
		l := newLocker(t, open(t, c, AtCluster(set)))
		hold(t, l, "order")
		do(t, set.Nodes[0], "cluster", "forget", do(t, member, "cluster", "myid"))
		do(t, member, "cluster", "reset", "soft")
		for range 20 {
			succeeds(t, func() error {
				keys, err := listed(t, l)
				if err == nil {
					require.Equal(t, []string{"order"}, keys)
				}
				return err
			})
			require.NoError(t, l.Do(t.Context(), "free", noWork))
		}
	}, support(Cluster))
}

// takeOver promotes a replica that has the lock, and waits until its primary has stepped down.
func takeOver(t *testing.T, old, next *redistest.Server, lock *holdfast.Lock) {
	awaitReply(t, next, lock.Key(), "keys", "*")
	do(t, next, "cluster", "failover", "takeover")
	awaitReply(t, old, "role:slave", "info", "replication")
}

// requireFollows checks that a Locker finds its lock on the new primary.
func requireFollows(t *testing.T, l *holdfast.Locker, next *redistest.Server, lock *holdfast.Lock) {
	succeeds(t, func() error {
		keys, err := listed(t, l)
		if err == nil {
			require.Equal(t, []string{lock.Key()}, keys, "List has returned no error")
		}
		return err
	})
	succeeds(t, func() error { return lock.Extend(t.Context(), 5*time.Minute) })
	require.NoError(t, lock.Release())
	require.True(t, has(t, next, hold(t, l, lock.Key())))
}

// The new member joins after the client has connected, and the old one freezes. The client itself would wait for that one
// until its own timeout, which is longer than the test's patience here.
func TestFrozenMemberIsReplaced(t *testing.T) {
	t.Parallel()
	for _, prefix := range []string{"lock:{b}", "lock:"} {
		t.Run(prefix, func(t *testing.T) {
			each(t, func(t *testing.T, c Client) {
				set := redistest.StartCluster(t, 2)
				addUser := func(s *redistest.Server) {
					do(t, s, "acl", "setuser", "locks", "on", ">secret", "~lock:*", "~{lock:*}:*", "allchannels", "+@all")
				}
				addUser(set.Nodes[0])
				addUser(set.Nodes[1])
				to := AtCluster(set)
				to.Username, to.Password, to.Timeout = "locks", "secret", 10*patience
				l := newLocker(t, open(t, c, to), holdfast.WithPrefix(prefix))
				lock := hold(t, l, "{b}order") // on node 0
				next := set.AddReplica(0)
				addUser(next)
				awaitReply(t, next, prefix+lock.Key(), "keys", "*")
				awaitReply(t, set.Nodes[1], fmt.Sprint(":", next.Port(), "@"), "cluster", "nodes")
				set.Nodes[0].Stop()
				do(t, next, "cluster", "failover", "takeover")

				awaitReply(t, next, "user=locks", "client", "list")
				succeeds(t, func() error { return lock.Extend(t.Context(), 5*time.Minute) })
				require.NoError(t, lock.Release())
				for _, s := range []*redistest.Server{set.Nodes[1], next} {
					require.Empty(t, s.Admin().ACLLog(t.Context(), 10).Val())
				}
			}, support(Cluster), haveOwnConns)
		})
	}
}

// The new member joins after the client has connected, and the old one is shut down.
func TestMemberIsReplaced(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		set := redistest.StartCluster(t, 2)
		l := newLocker(t, open(t, c, AtCluster(set)))
		lock := hold(t, l, "{b}order") // on node 0
		next := set.AddReplica(0)
		takeOver(t, set.Nodes[0], next, lock)
		awaitReply(t, set.Nodes[1], fmt.Sprint("[0 8191 [127.0.0.1 ", next.Port()), "cluster", "slots")
		set.Nodes[0].Kill()
		requireFollows(t, l, next, lock)
	}, support(Cluster))
}

// Managed clusters give a new member the name of the old one. That stays as a replica, and redirects to its own name.
func TestMemberIsReplacedUnderItsName(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		set := redistest.StartCluster(t, 1)
		old, next := set.Nodes[0], set.AddReplica(0)
		name := faultproxy.NewStream(t, old.Addr())
		_, port, err := net.SplitHostPort(name.Addr())
		require.NoError(t, err)
		do(t, old, "config", "set", "cluster-announce-port", port)
		awaitReply(t, old, port, "cluster", "slots")
		l := newLocker(t, open(t, c, Target{Topology: Cluster, Addrs: []string{name.Addr()}}))
		lock := hold(t, l, "order")
		time.Sleep(wary)
		_, err = listed(t, l) // which has a connection of its own
		require.NoError(t, err)

		awaitReply(t, next, lock.Key(), "keys", "*")
		do(t, next, "config", "set", "cluster-announce-port", port)
		name.SetBackend(next.Addr())
		takeOver(t, old, next, lock)
		requireFollows(t, l, next, lock)
	}, support(Cluster))
}
