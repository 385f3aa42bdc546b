package holdfast

import (
	"context"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// useAllKinds takes places, shared locks, several keys, a lead and a tick, with two Lockers.
func useAllKinds(t *testing.T, c redis.UniversalClient, opts ...Option) {
	opts = append(opts, WithPrefix("lock:"), WithFencing())
	ctx, l, other := t.Context(), renewingLocker(t, c, opts...), renewingLocker(t, c, opts...)
	two, third := hold(t, l, "p", WithLimit(3), WithPlaces(2), WithInspect()), hold(t, l, "p", WithLimit(3))
	got := acquiring(ctx, other, "p", WithLimit(3))
	queued(t, c, "lock:p", 1)
	third = handOver(t, third, got, patience)
	require.Equal(t, 2, third.Slot())

	writer := hold(t, l, "r")
	got = acquiring(ctx, other, "r", Shared())
	queued(t, c, "lock:r", 1)
	require.NoError(t, writer.Share(ctx))
	reader := granted(t, got, patience)
	require.Equal(t, writer.Claim(), reader.Claim())
	renewed(t, two, third, writer, reader)
	for _, k := range []*Lock{two, third, writer, reader} {
		tryAcquire(ctx, l, k.Key()).fails(t, ErrNotAcquired)
		require.NoError(t, k.Release())
	}

	for _, keys := range [][]string{{"p", "r", "a", "b", "c", "d"}, {"{x}a", "{x}b"}} {
		require.NoError(t, l.DoAll(ctx, keys, func(context.Context) error {
			for _, key := range keys {
				tryAcquire(ctx, other, key).fails(t, ErrNotAcquired)
			}
			return nil
		}))
	}

	tick := ForTick(time.Now())
	require.NoError(t, l.Do(ctx, "job", noWork, tick))
	require.ErrorIs(t, other.Do(ctx, "job", noWork, tick), ErrNotAcquired)

	leads := make(chan int, 2)
	stop := campaign(t, l, 0, leads)
	redistest.Eventually(t, patience, "a leader", func() bool { return len(leads) == 1 })
	defer campaign(t, other, 1, leads)()
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for leader, err := range other.Leaders(ctx, "k") {
		require.NotErrorIs(t, err, ErrUnavailable)
		if stop(); leader.Announcement == "1" {
			return
		}
	}
	t.Fatal("the lead was not handed over")
}

func TestKindsOnARing(t *testing.T) {
	t.Parallel()
	useAllKinds(t, realRing(t, redistest.StartN(t, 2)))
}

func TestKindsWithTheDocumentedRights(t *testing.T) {
	t.Parallel()
	rights := regexp.MustCompile(`(?m)^ACL SETUSER locks on >password (.*)$`).FindStringSubmatch(manualText(t))
	useAllKinds(t, aclUser(t, redistest.Start(t), strings.Fields(rights[1])...))
}

// Places that a replica has acknowledged outlast a failover.
func TestKindsWithSentinel(t *testing.T) {
	t.Parallel()
	redistest.Long(t)
	set, replicated := redistest.StartSentinel(t), WithReplicas(1, patience)
	useAllKinds(t, set.Client(), replicated)
	l := renewingLocker(t, set.Client(), WithLimit(2))
	k := hold(t, l, "k", replicated)
	set.Primary.Kill()
	set.WaitFailover(patience)
	renewed(t, k)
	require.Equal(t, 1, hold(t, l, "k").Slot())
}

// A slot that moves refuses scripts of which a key does not exist. Its holders stay, and can leave.
func TestKindsOnACluster(t *testing.T) {
	t.Parallel()
	redistest.Long(t)
	set := redistest.StartCluster(t, 3)
	useAllKinds(t, set.Client())
	l, slot := renewingLocker(t, set.Client(), WithLimit(3)), keyspace.Slot("k")
	stays, leaving := hold(t, l, "k"), []*Lock{hold(t, l, "k"), hold(t, l, "k")}
	last := []*Lock{hold(t, l, "{k}a"), hold(t, l, "{k}b", WithMinHold(time.Hour))}
	got, to := acquiring(t.Context(), l, "k", WithPlaces(2)), (set.SlotOwner(slot)+1)%3
	for i, step := range []func(slot, to int){set.BeginMove, set.MoveKeys} {
		step(slot, to)
		renewed(t, stays)
		require.NoError(t, stays.Extend(t.Context(), time.Hour))
		require.NoError(t, leaving[i].Release())
		require.NoError(t, last[i].Release())
	}
	set.FinishMove(slot, to)
	require.Equal(t, []int{1, 2}, granted(t, got, patience).Slots())
}

// A full server gives no place, but renews, takes back, and records a tick that has run.
func TestKindsOnAFullServer(t *testing.T) {
	s := parallelServer(t)
	l, three, tick := renewingLocker(t, s.Client()), WithLimit(3), ForTick(time.Now())
	a, b := hold(t, l, "k", three), hold(t, l, "k", three)
	fill := func(ctx context.Context) error { return s.Admin().ConfigSet(ctx, "maxmemory", "1").Err() }
	require.NoError(t, l.Do(t.Context(), "job", fill, tick))
	require.ErrorIs(t, l.Do(t.Context(), "job", fill, tick), ErrNotAcquired)
	tryAcquire(t.Context(), l, "k", three).fails(t, ErrUnavailable, "OOM")
	_, err := l.TryAcquireAll(t.Context(), []string{"a", "b"})
	require.ErrorContains(t, err, "OOM")
	renewed(t, a, b)
	require.NoError(t, a.Release())
	require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "0").Err())
	require.Equal(t, []int{0, 2}, hold(t, l, "k", three, WithPlaces(2)).Slots())
}
