package etcd

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

func (x *cluster) open(opts ...holdfast.Option) *holdfast.Locker {
	return x.locker(x.client(), opts...)
}

func TestOperator(t *testing.T) {
	t.Parallel()
	x := start(t, 1)
	ctx, l := t.Context(), x.open()
	t.Run("table", func(t *testing.T) { storetest.MatchesTable(t, "../../docs/stores.md", "etcd", l) })
	t.Run("several holders", func(t *testing.T) { storetest.BreakOneOfSeveral(t, x.open) })
	t.Run("idle holders", func(t *testing.T) { storetest.DeadlockCheckSkipsIdleHolders(t, l) })
	t.Run("many locks", func(t *testing.T) { storetest.BreakAmongMany(t, x.open) })
	t.Run("deleted by hand", func(t *testing.T) {
		k := take(t, l, "deleted", holdfast.WithoutRenewal())
		time.Sleep(time.Second) // then it is watched, as a rule
		_, err := x.admin.Delete(ctx, keyOf(k))
		require.NoError(t, err)
		require.Equal(t, holdfast.LostBroken, storetest.AwaitLoss(t, k).Reason)
	})
	t.Run("kept", func(t *testing.T) {
		k := take(t, l, "kept", holdfast.WithMinHold(time.Minute))
		require.NoError(t, k.Release())
		info, err := l.Inspect(ctx, "kept")
		require.NoError(t, err)
		require.True(t, info.Holders[0].Kept)
		require.ErrorIs(t, l.Break(ctx, "kept", k.Owner()), holdfast.ErrNotHeld)
		require.NoError(t, l.Break(ctx, "kept", info.Owner))
		take(t, l, "kept")
	})
	t.Run("pages", func(t *testing.T) {
		var want []string
		for i := range listPage / 25 { // a page ends within a queue
			key := fmt.Sprint("page:", i)
			ops := []clientv3.Op{clientv3.OpPut(key, "data"), clientv3.OpPut(key+"x~/data", "")}
			for range 60 {
				ops = append(ops, clientv3.OpPut(key+separator+identity.NewOwner("a"), ""))
			}
			_, err := x.admin.Txn(ctx).Then(ops...).Commit()
			require.NoError(t, err)
			want = append(want, key)
		}
		keys, err := storetest.Listed(ctx, l, "page:*")
		require.NoError(t, err)
		require.ElementsMatch(t, want, keys)
	})
	t.Run("a full cluster is waited for", func(t *testing.T) {
		f := x.faults()
		f.inject(3, grants, func(context.Context, func(context.Context) error) error { return rpctypes.ErrGRPCNoSpace })
		storetest.Acquire(t, x.locker(f.client()), "full")
	})
}

func TestReleaseAcrossACut(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 1)
	storetest.ReleaseAcrossACut(t, x.hosts()[0], func(servers ...string) *holdfast.Locker { return x.locker(x.client(at(servers...))) })
}

func TestOutageWithoutAMember(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 3)
	leader := x.leader()
	storetest.Outage(t, x.open, x.members[leader].Kill)

	x.members[(leader+1)%3].Kill()
	_, err := storetest.Listed(t.Context(), x.open(), "*")
	require.ErrorIs(t, err, holdfast.ErrUnavailable, "the last member has no quorum")
}

func TestOutageWithTheDocumentedRole(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 1)
	x.admin = x.secure("locks/", "jobs/")
	storetest.Outage(t, func(opts ...holdfast.Option) *holdfast.Locker {
		return x.locker(x.client(as("service")), append(opts, holdfast.WithPrefix("locks/"))...)
	}, func() {})
	x.awaitKeys(1, "no note is left, only the name of ReleaseHolder")

	jobs, err := x.locker(x.client(as("service"))).Jobs(t.Context(), "locks/a", "jobs/b")
	require.NoError(t, err, "the role covers these keys, though not the Locker's prefix")
	require.Len(t, jobs, 2)
}

func BenchmarkList(b *testing.B) { storetest.BenchmarkList(b, start(b, 1).open) }
