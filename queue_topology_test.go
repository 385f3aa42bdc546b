package holdfast

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/queue"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// callsOf returns how many calls the first waiter of l for key has made.
func callsOf(l *Locker, key string) int {
	latest, _ := l.redis.Queue.Next(key)
	return latest.N
}

// slotMoves: when the slot of a key has moved, its waiters keep their
// places and hear of their grants from its new server.
func slotMoves(t *testing.T, set *redistest.ClusterSet) {
	a, b := newTestLocker(t, set.Client(), unsubscribed), newTestLocker(t, set.Client(), unsubscribed)
	slot := keyspace.Slot("k")
	home := set.SlotOwner(slot)
	c := set.Client()
	k := hold(t, a, "k")
	waiting := acquiringMany(t, c, 10, "k", a, b)
	for i, got := range waiting {
		if i == 4 {
			set.MoveSlot(slot, (home+1)%3)
			require.NoError(t, k.Err())
			require.EqualValues(t, 10-i, c.ZCard(t.Context(), "{k}:queue").Val(), "nobody was dropped")
		}
		k = handOver(t, k, got, patience)
		require.Equal(t, k.Owner(), c.Get(t.Context(), "k").Val())
	}
	got := acquiring(t.Context(), b, "k")
	queued(t, c, "k", 1)
	if !redistest.Before(t, 7, 0) { // where channels have no slots
		subscribedTo(t, set.Nodes[(home+1)%3].Admin(), 1)
	}
	passThrough(t, k, patience, got)
}

// Keys of all slots of a cluster, or of several servers: waiters are told by messages, on
// a cluster by those that stay in their shard, and no longer listened for than anybody
// waits.
func TestQueueSharded(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 3)
	servers := redistest.StartN(t, 2)
	ring := func() redis.UniversalClient { return realRing(t, servers) }
	t.Run("cluster", func(t *testing.T) {
		redistest.NeedVersion(t, 7, 0)
		sharded(t, func() redis.UniversalClient { return set.Client() }, set.Nodes, "spublish", "publish")
	})
	t.Run("slot moves", func(t *testing.T) { slotMoves(t, set) })
	t.Run("ring", func(t *testing.T) { sharded(t, ring, servers, "publish", "spublish") })
}

func sharded(t *testing.T, client func() redis.UniversalClient, servers []*redistest.Server, verb, not string) {
	attempts := make(chan int, 30)
	holder, l := newTestLocker(t, client(), unsubscribed), newTestLocker(t, client(), WithObserver(Observer{
		Acquired: func(_ string, _ time.Duration, n int) { attempts <- n },
	}))
	c := client()
	locks := held(t, holder, 30)
	var waiting []<-chan outcome
	for _, k := range locks {
		waiting = append(waiting, acquiringMany(t, c, 1, k.key, l)...)
	}
	redistest.Eventually(t, patience, "a channel for each key", func() bool {
		n := 0
		for _, s := range servers {
			n += len(channels(s.Admin()))
		}
		return n == 30
	})
	for _, s := range servers {
		s.ResetStats()
	}
	asked, told := 0, int64(0)
	for i, got := range waiting {
		before := 1 + callsOf(l, locks[i].key) // the SET that was refused
		next := handOver(t, locks[i], got, patience)
		asked += <-attempts - before
		require.NoError(t, next.Release())
	}
	require.Less(t, asked, 15, "by their calls each would have asked once more")
	for _, s := range servers {
		stats := s.CommandStats()
		told += stats[verb]
		require.Positive(t, stats[verb])
		require.Zero(t, stats[not])
	}
	perHandOver := map[string]int{"spublish": 2, "publish": 3}[verb] // all but one count the receivers
	requireBetween(t, int(told), 30, 30*perHandOver)
	for _, s := range servers {
		subscribedTo(t, s.Admin(), 0)
		nothingLeft(t, s)
	}
	idle(t, l)
}

// startWithoutShardedChannels starts a cluster of one server that has no sharded channels, as none has before
// Redis 7.
func startWithoutShardedChannels(t *testing.T) *redistest.Server {
	t.Helper()
	if redistest.Before(t, 7, 0) {
		return redistest.StartCluster(t, 1).Nodes[0]
	}
	s := redistest.Start(t, redistest.WithConfig("cluster-enabled", "yes", "cluster-config-file", "nodes.conf",
		"cluster-announce-ip", "127.0.0.1", "rename-command", `SPUBLISH ""`, "rename-command", `SSUBSCRIBE ""`,
		"rename-command", `SUNSUBSCRIBE ""`))
	require.NoError(t, s.Admin().Do(t.Context(), "CLUSTER", "ADDSLOTSRANGE", 0, keyspace.Slots-1).Err())
	redistest.Eventually(t, patience, "the cluster serves", func() bool {
		return strings.Contains(s.Admin().ClusterInfo(t.Context()).Val(), "cluster_state:ok")
	})
	return s
}

// A cluster that has no sharded channels, as before Redis 7, tells its waiters by plain
// ones.
func TestQueueWithoutShardedChannels(t *testing.T) {
	t.Parallel()
	redistest.Long(t)
	s := startWithoutShardedChannels(t)
	client := func() redis.UniversalClient {
		return closeAtEnd(t, redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{s.Addr()}}))
	}
	a, b := newTestLocker(t, client(), unsubscribed), newTestLocker(t, client())
	for round := range 2 {
		k, other := hold(t, a, "k"), hold(t, a, "other")
		waiting := acquiringMany(t, s.Admin(), 5, "k", b)
		waiting = append(waiting, acquiringMany(t, s.Admin(), 1, "other", b)...)
		subscribedTo(t, s.Admin(), 2)
		s.ResetStats()
		require.NoError(t, k.Release())
		require.NoError(t, other.Release())
		for _, got := range waiting {
			require.NoError(t, granted(t, got, patience).Release())
		}
		if round > 0 { // the first calls of all told of the channel that is not to be had
			requireBetween(t, s.CommandStats()["publish"], 2, 2*3) // with those that count the receivers
		}
		subscribedTo(t, s.Admin(), 0)
		idle(t, b)
	}
}

// Waiters stay in the queue over a failover, and hear of their grants from
// the new primary.
func TestQueueFailover(t *testing.T) {
	t.Parallel()
	set := redistest.StartSentinel(t)
	holder := newTestLocker(t, set.Client(), WithTTL(time.Hour), WithRenewEvery(200*time.Millisecond))
	l := newTestLocker(t, set.Client(), WithFencing())
	k := hold(t, holder, "k", WithReplicas(1, 10*time.Second))
	waiting := acquiringMany(t, set.Primary.Admin(), 5, "k", l)
	set.Primary.Kill()
	set.WaitFailover(patience)
	queued(t, set.Replica.Admin(), "k", 5)
	subscribedTo(t, set.Replica.Admin(), 1)
	releaseHeld(t, k)
	all, tokens := inAnyOrder(waiting), map[int64]bool{}
	for range waiting { // order is kept only if the replica had all of it
		next := granted(t, all, patience)
		tokens[int64(next.Token())] = true
		require.NoError(t, next.Release())
	}
	require.Len(t, tokens, 5)
	nothingLeft(t, set.Replica, "{k}:fence")
}

// A user with just the documented rights waits, and is told by messages; without
// those for messages it gets the lock by its calls.
func TestQueueRights(t *testing.T) {
	t.Parallel()
	for name, without := range map[string][]string{
		"all": nil, "no subscribe": {"-subscribe"}, "no publish": {"-publish"}, "no channels": {"resetchannels"},
	} {
		t.Run(name, func(t *testing.T) {
			s := parallelServer(t)
			c := aclUser(t, s, append(slices.Clone(documentedRights), without...)...)
			a, b := newTestLocker(t, c, WithPrefix("locks:"), unsubscribed), newTestLocker(t, c, WithPrefix("locks:"))
			k := hold(t, a, "k")
			waiting := acquiringMany(t, s.Admin(), 3, "k", b)
			if without == nil {
				subscribedTo(t, s.Admin(), 1)
			}
			s.ResetStats()
			passThrough(t, k, patience, waiting...)
			require.Less(t, s.CommandStats()["subscribe"], int64(3), "a refused one is not tried again and again")
			nothingLeft(t, s)
		})
	}
}

// A hand-over to one that wants acknowledgements is acknowledged, or goes on to the
// next.
func TestQueueReplicas(t *testing.T) {
	primary := parallelServer(t)
	replica := redistest.Start(t, redistest.ReplicaOf(primary))
	acknowledged(t, primary)
	a, b := newTestLocker(t, primary.Client()), newTestLocker(t, primary.Client())
	for _, opts := range [][]Option{nil, {WithFencing()}} {
		k := hold(t, a, "k")
		got := acquiring(t.Context(), b, "k", append(opts, WithReplicas(1, 10*time.Second))...)
		queued(t, primary.Admin(), "k", 1)
		k = handOver(t, k, got, patience)
		require.Equal(t, k.Owner(), replica.Admin().Get(t.Context(), "k").Val())
		require.Greater(t, primary.Admin().PTTL(t.Context(), "k").Val(), queue.MaxHandOverTTL)

		got = acquiring(t.Context(), a, "k", append(opts, WithReplicas(1, 100*time.Millisecond))...)
		queued(t, primary.Admin(), "k", 1)
		next := acquiring(t.Context(), b, "k")
		queued(t, primary.Admin(), "k", 2)
		replica.Stop()
		require.NoError(t, k.Release())
		require.ErrorAs(t, (<-got).err, new(*ReplicaError))
		k = granted(t, next, patience)
		replica.Cont()
		require.NoError(t, k.Release())
	}
}

// Messages come for keys with any bytes in their hash tag: the server keeps the channel
// as it is.
func TestQueueNULChannel(t *testing.T) {
	t.Parallel()
	redistest.NeedVersion(t, 7, 0) // for sharded channels
	cl := redistest.StartCluster(t, 1)
	for _, key := range []string{"ab", "a\x00b", "a b\nc", "x{t\x00u}y"} {
		k := hold(t, newTestLocker(t, cl.Client()), key)
		l := newTestLocker(t, cl.Client())
		got := acquiring(t.Context(), l, key)
		c := cl.Nodes[0].Admin()
		queued(t, c, key, 1)
		names, _ := keyspace.CompanionsOf(key)
		place := strings.Join(c.HVals(t.Context(), names.Waiters).Val(), "")
		require.Contains(t, place, " SPUBLISH holdfast:{"+keyspace.Tag(key)+"}:")
		passThrough(t, k, patience, got)
	}
}
