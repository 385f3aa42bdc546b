package tests

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The grace period on real servers. It is as long as it may be, so that a busy machine does not miss it.

var longGrace = WithGrace(time.Minute)

// restoredOn starts a holder, lets the primary lose some of its writes by loseWrites, and waits until next has them all.
func restoredOn(t *testing.T, next *redistest.Server, client func() redis.UniversalClient, loseWrites func() (change func())) {
	l := newTestLocker(t, client(), longGrace, WithPrefix("lock:"), WithTTL(time.Hour), WithFencing())
	released := hold(t, l, "released")
	change := loseWrites()
	require.NoError(t, released.Release())
	k, place := hold(t, l, "k"), hold(t, l, "limit", WithLimit(2))
	change()
	redistest.Eventually(t, patience, "the new primary has what the old one had", func() bool {
		admin, ctx := next.Admin(), t.Context()
		return admin.Get(ctx, "lock:k").Val() == k.Owner() && admin.Get(ctx, "lock:limit").Val() == place.Owner()+".group" &&
			admin.Get(ctx, "lock:released").Err() == redis.Nil //nolint:errorlint // go-redis does not wrap it
	})
	newcomer := newTestLocker(t, client(), WithPrefix("lock:"))
	redistest.Eventually(t, patience, "a new process is told of the grace", func() bool {
		o := acquire(t.Context(), newcomer, "released", WithWait(200*time.Millisecond))
		require.ErrorIs(t, o.err, ErrUnavailable)
		return strings.Contains(o.err.Error(), "grace period")
	})
	releaseHeld(t, k, place)
}

// replicated waits until a replica has a key.
func replicated(t *testing.T, replica *redistest.Server, key string) {
	t.Helper()
	redistest.Eventually(t, patience, "the replica has "+key, func() bool {
		return len(replica.Admin().Keys(t.Context(), key).Val()) > 0
	})
}

func TestGraceAfterRestart(t *testing.T) {
	t.Run("without data, as the manual's user", func(t *testing.T) {
		rules := regexp.MustCompile(`(?m)^ACL SETUSER (locks .*)$`).FindStringSubmatch(manualText(t))[1]
		s := parallelServer(t, redistest.WithConfig("user", rules))
		client := func() redis.UniversalClient {
			return s.Client(func(o *redis.Options) { o.Username, o.Password = "locks", "password" })
		}
		restoredOn(t, s, client, func() func() { return s.Restart })
	})
}

func TestGraceWithSentinel(t *testing.T) {
	t.Parallel()
	t.Run("crash", func(t *testing.T) {
		t.Parallel()
		set := redistest.StartSentinel(t)
		restoredOn(t, set.Replica, func() redis.UniversalClient { return set.Client() }, func() func() {
			replicated(t, set.Replica, "lock:released")
			return cutOffReplica(t, set)
		})
	})
	// The client's pool, whose only connection is lent out, does not show the switch.
	t.Run("planned", func(t *testing.T) {
		t.Parallel()
		set := redistest.StartSentinel(t)
		client := set.Client()
		lent := closeAtEnd(t, client.Conn())
		require.NoError(t, lent.Ping(t.Context()).Err())
		l := newTestLocker(t, client, longGrace, WithTTL(time.Hour))
		k := hold(t, l, "k")
		set.BeginFailover()
		redistest.Eventually(t, patience, "the Locker has switched", func() bool {
			return set.Replica.Admin().HGet(t.Context(), "holdfast:primary", "kept").Val() == "1"
		})
		releaseHeld(t, k)
	})
}

func TestGraceOnCluster(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*redistest.Server){"killed": (*redistest.Server).Kill, "frozen": (*redistest.Server).Stop} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			set := redistest.StartCluster(t, 1)
			replica := set.AddReplica(0)
			client := func() redis.UniversalClient {
				return set.Client(func(o *redis.ClusterOptions) { o.Addrs = []string{replica.Addr()} })
			}
			restoredOn(t, replica, client, func() func() {
				replicated(t, replica, "lock:released")
				require.NoError(t, replica.Admin().ConfigSet(t.Context(), "masterauth", "wrong").Err())
				require.NoError(t, replica.Admin().ConfigSet(t.Context(), "masteruser", "nobody").Err())
				require.NoError(t, set.Nodes[0].Admin().ClientKillByFilter(t.Context(), "TYPE", "replica").Err())
				return func() {
					fail(set.Nodes[0])
					require.NoError(t, replica.Admin().Do(t.Context(), "cluster", "failover", "takeover").Err())
				}
			})
		})
	}
}

// The client follows the redirect of the former primary by itself, and the Locker's next check is 20 s away.
func TestWrappedClusterClientGetsNoLockInTheGrace(t *testing.T) {
	t.Parallel()
	set, ctx := redistest.StartCluster(t, 1), t.Context()
	next := set.AddReplica(0)
	l := newTestLocker(t, opaqueClient{set.Client()}, longGrace, WithTTL(time.Hour))
	hold(t, l, "warm")
	replicated(t, next, "warm")
	require.NoError(t, next.Admin().Do(ctx, "cluster", "failover", "takeover").Err())
	redistest.Eventually(t, patience, "the old primary is a replica", func() bool {
		return strings.Contains(set.Nodes[0].Admin().Info(ctx, "replication").Val(), "role:slave")
	})
	require.ErrorIs(t, acquire(ctx, l, "k", WithWait(time.Second)).err, ErrUnavailable)
}

// The former primary never hears of the takeover and still has the key, while a rival has the lock on the new one.
func TestFormerPrimaryOfAClusterHidesNoLoss(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 1, redistest.WithConfig("cluster-node-timeout", "600000")) // no member reacts to the split
	former, next, ctx := set.Nodes[0], set.AddReplica(0), t.Context()
	require.NoError(t, former.Admin().ClusterForget(ctx, next.Admin().ClusterMyID(ctx).Val()).Err())
	holder := newTestLocker(t, set.Client(), WithTTL(time.Hour), WithWait(patience), WithReplicas(1, patience), WithAcknowledgedRenewals())
	k := hold(t, holder, "k", WithMaxHold(time.Second)) // the key outlasts the lock, however slow the machine is

	require.NoError(t, next.Admin().Do(ctx, "cluster", "failover", "takeover").Err())
	require.NoError(t, next.Admin().Del(ctx, "k").Err()) // as if the replica had lagged
	<-k.Context().Done()
	rival := newTestLocker(t, set.Client(func(o *redis.ClusterOptions) { o.Addrs = []string{next.Addr()} }), WithGrace(0))
	second := hold(t, rival, "k", WithTTL(time.Hour), WithWait(patience))

	require.Equal(t, k.Owner(), former.Admin().Get(ctx, "k").Val())
	require.ErrorIs(t, releaseExpired(t, k), ErrLost)
	absent(t, former, "k")
	releaseHeld(t, second)
}

// The record of a member moves to another with its hash slot. That is no failover.
func TestNoGraceAfterResharding(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 2)
	releaseHeld(t, held(t, newTestLocker(t, set.Client()), 10)...)
	set.MoveSlot(0, 1)
	releaseHeld(t, held(t, newTestLocker(t, set.Client(), longGrace, WithWait(0)), 10)...)
}

// The replica is not told that the lowest slot is moving, so it looks for the record in another slot than its primary did.
func TestNewcomerBeginsGraceDuringResharding(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 2)
	replica := set.AddReplica(0)
	set.BeginMove(0, 1)
	earlier := newTestLocker(t, set.Client())
	releaseHeld(t, hold(t, earlier, "b"))
	require.NoError(t, earlier.Close())
	replicated(t, replica, "holdfast:primary*")
	set.Nodes[0].Kill()
	require.NoError(t, replica.Admin().Do(t.Context(), "cluster", "failover", "takeover").Err())
	newcomer := newTestLocker(t, set.Client(func(o *redis.ClusterOptions) { o.Addrs = []string{replica.Addr()} }), longGrace)
	redistest.Eventually(t, patience, "the newcomer is told of the grace", func() bool {
		o := acquire(t.Context(), newcomer, "b", WithWait(200*time.Millisecond))
		require.ErrorIs(t, o.err, ErrUnavailable)
		return strings.Contains(o.err.Error(), "grace period")
	})
}

// A flush has removed the record of a grace that was over, so a late holder must not begin another.
func TestNothingIsPutBackAfterFlush(t *testing.T) {
	s := parallelServer(t)
	var cut atomic.Bool
	k := hold(t, newTestLocker(t, s.Client(func(o *redis.Options) {
		o.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if cut.Load() {
				return nil, net.ErrClosed
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		}
	}), WithTTL(time.Hour)), "k")
	cut.Store(true)
	s.Restart()
	hold(t, newTestLocker(t, s.Client()), "k")
	require.NoError(t, s.Admin().FlushAll(t.Context()).Err())
	cut.Store(false)
	redistest.Eventually(t, patience, "the lock is lost", func() bool { return k.Err() != nil })
	lostBecause(t, k, LostGone)
}

// A user who may not ask who the server is gets locks as before, and no new key.
func TestWithoutPermissionForInfo(t *testing.T) {
	s := parallelServer(t)
	k := hold(t, newTestLocker(t, aclUser(t, s, "~*", "&*", "+@all", "-info")), "k")
	require.Equal(t, []string{"k"}, s.Admin().Keys(t.Context(), "*").Val())
	releaseHeld(t, k)
}

// Behind these proxies there is no grace period. Locks work, and the log says why they are not protected.
func TestProxyThatHidesItsPrimary(t *testing.T) {
	t.Parallel()
	for name, onInfo := range map[string]faultproxy.Action{
		"it closes the connection at INFO": faultproxy.Cut(),
		"it sends INFO to a replica":       faultproxy.Raw(faultproxy.BulkReply("# Server\r\nrun_id:another\r\nrole:slave\r\nslave_read_only:1\r\n")),
	} {
		t.Run(name, func(t *testing.T) {
			proxy := faultproxy.New(t, parallelServer(t).Addr())
			proxy.Inject(faultproxy.Rule{Match: faultproxy.Command("INFO"), Do: onInfo})
			var log bytes.Buffer
			client := closeAtEnd(t, redis.NewClient(&redis.Options{Addr: proxy.Addr()}))
			l := newTestLocker(t, client, WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
			releaseHeld(t, acquire(t.Context(), l, "k", WithWait(patience)).lock(t))
			require.NoError(t, l.Close())
			require.Equal(t, 1, strings.Count(log.String(), "does not identify itself"), log.String())
		})
	}
}

// Renewals that the replica has acknowledged count, also in a hash slot that is moving.
func TestAcknowledgedRenewalsOnCluster(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 2)
	set.AddReplica(0)
	set.AddReplica(1)
	l := renewingLocker(t, set.Client(), WithReplicas(1, 20*time.Second), WithAcknowledgedRenewals())
	locks := append(held(t, l, 5), hold(t, l, "b"), hold(t, l, "{b}2"))
	set.BeginMove(keyspace.Slot("b"), 1)
	set.MoveKeys(keyspace.Slot("b"), 1)
	renewed(t, locks...)
	require.NoError(t, locks[5].Extend(t.Context(), 2*time.Hour))
	releaseHeld(t, locks...)
}
