package zookeeper_test

import (
	"context"
	"crypto/rand"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

func opener(t testing.TB, servers []string, common ...holdfast.Option) storetest.Open {
	return func(opts ...holdfast.Option) *holdfast.Locker { return locker(t, servers, append(opts, common...)...) }
}

func TestOperator(t *testing.T) {
	t.Parallel()
	root := "/" + rand.Text()
	open := opener(t, server(t), zookeeper.WithRoot(root))
	t.Run("table", func(t *testing.T) { storetest.MatchesTable(t, "../../docs/stores.md", "ZooKeeper", open()) })
	t.Run("several holders", func(t *testing.T) { storetest.BreakOneOfSeveral(t, open) })
	t.Run("idle holders", func(t *testing.T) { storetest.DeadlockCheckSkipsIdleHolders(t, open()) })
	t.Run("many locks", func(t *testing.T) { storetest.BreakAmongMany(t, open) })
	t.Run("deleted by hand", func(t *testing.T) {
		c, k := client(t, server(t)), storetest.Acquire(t, open(), "k", holdfast.WithoutRenewal())
		time.Sleep(time.Second) // then it is watched, as a rule
		require.NoError(t, c.Delete(root+"/k/"+nodes(t, c, root+"/k")[0], -1))
		require.Equal(t, holdfast.LostBroken, storetest.AwaitLoss(t, k).Reason)
	})
}

// A service sees who runs its own jobs while another identity, whose nodes it may not read, runs one too.
func TestJobsBesideAnotherIdentity(t *testing.T) {
	t.Parallel()
	root, admin := "/"+rand.Text(), client(t, server(t))
	for _, path := range []string{root, root + "/~ticks"} {
		_, err := admin.Create(path, nil, 0, zk.WorldACL(zk.PermAll))
		require.NoError(t, err)
	}
	open, hourly := opener(t, server(t), zookeeper.WithRoot(root)), holdfast.EachTick(time.Hour)
	billing, shipping := open(zookeeper.WithAuth("digest", "billing:a"), holdfast.WithHolder("billing")), open(zookeeper.WithAuth("digest", "shipping:b"))
	check := func(ctx context.Context) error {
		for _, keys := range [][]string{{"invoices"}, {"invoices", "reminders"}} {
			jobs, err := billing.Jobs(ctx, keys...)
			require.NoError(t, err)
			require.Equal(t, "billing", jobs[0].Holder)
		}
		return nil
	}
	require.NoError(t, shipping.Do(t.Context(), "labels", func(context.Context) error { return billing.Do(t.Context(), "invoices", check, hourly) }, hourly))
}

// The name of a dead process stays taken for as long as its session does, and so as long as the locks that are to be freed.
func TestReleaseHolderWithinTheSession(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	ctx, root, name := t.Context(), zookeeper.WithRoot("/"+rand.Text()), holdfast.WithHolder("worker-0")
	network := storetest.NewNetwork(t, server(t)...)
	former, restarted := locker(t, network.Addrs(), root, name), locker(t, server(t), root, name)
	_, err := former.ReleaseHolder(ctx, "worker-0")
	require.NoError(t, err)
	k := storetest.Acquire(t, former, "shard")

	storetest.StartWaiter(t, former, "shard")

	var twins sync.WaitGroup
	for _, twin := range []*holdfast.Locker{restarted, locker(t, server(t), root, name)} {
		twins.Go(func() {
			_, err := twin.ReleaseHolder(ctx, "worker-0")
			assert.ErrorIs(t, err, holdfast.ErrNotAcquired, "the former process lives")
		})
	}
	twins.Wait()
	require.NoError(t, k.Err())

	defer network.Hang(t)()
	freed, err := restarted.ReleaseHolder(ctx, "worker-0")
	require.NoError(t, err)
	require.Equal(t, 1, freed)
	info, err := restarted.Inspect(ctx, "shard")
	require.NoError(t, err)
	require.True(t, info.Free(), "its waiter has gone too")
}

func TestReleaseAcrossACut(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	root := zookeeper.WithRoot("/" + rand.Text())
	storetest.ReleaseAcrossACut(t, server(t)[0], func(servers ...string) *holdfast.Locker { return locker(t, servers, root) })
}

func TestOutageWithoutAMember(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	members := zktest.Start(t, 3, "syncLimit=150")
	_, followers := zktest.Leader(t, members)
	storetest.Outage(t, opener(t, zktest.Addrs(members), zookeeper.WithAuth("digest", "shop:sesame")), followers[0].Kill)
}

func BenchmarkList(b *testing.B) { storetest.BenchmarkList(b, opener(b, server(b))) }

// A broken lock has no node for which the session would have to stay.
func TestCloseAfterABreakEndsTheSession(t *testing.T) {
	t.Parallel()
	const closeSession = 1<<32 - 11
	var ended atomic.Bool
	p := faultproxy.NewStream(t, server(t)[0])
	p.HoldRepliesTo(func(request []byte) bool {
		ended.CompareAndSwap(false, asks(closeSession)(request))
		return false
	})
	l := locker(t, []string{p.Addr()}, zookeeper.WithRoot("/"+rand.Text()))
	k := storetest.Acquire(t, l, "k")
	require.NoError(t, l.Break(t.Context(), "k", k.Owner()))
	require.ErrorIs(t, k.Release(), holdfast.ErrLost)
	require.NoError(t, l.Close())
	redistest.Eventually(t, patience, "the session is ended", ended.Load)
}
