package tests

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// operatorCalls returns the calls that go through the pool of the user's client.
func operatorCalls(t *testing.T, l *Locker) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"Inspect":     func(ctx context.Context) error { _, err := l.Inspect(ctx, "k"); return err },
		"List":        func(ctx context.Context) error { _, err := listKeys(t, ctx, l, "*"); return err },
		"Jobs":        func(ctx context.Context) error { _, err := l.Jobs(ctx); return err },
		"Deadlocks":   func(ctx context.Context) error { _, err := l.Deadlocks(ctx); return err },
		"BreakHolder": func(ctx context.Context) error { _, err := l.BreakHolder(ctx, "nobody"); return err },
	}
}

// By default go-redis ignores the context while it waits for a reply.
func TestOperatorCallsEndWithTheirContext(t *testing.T) {
	const limit = 300 * time.Millisecond
	topologyBubbles(t, func(t *testing.T, _ *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.topologyClient(t))
		k := hold(t, l, "k")
		calls := operatorCalls(t, l)
		calls["Break"] = func(ctx context.Context) error { return l.Break(ctx, "k", k.Owner()) }
		requireEnds := func(name string) {
			start := time.Now()
			err := calls[name](cancelledAfter(t, limit))
			require.Equal(t, limit, time.Since(start), name)
			require.ErrorIs(t, err, ErrUnavailable, name)
			require.ErrorIs(t, err, errCause, name)
		}
		n.Hang()
		for name := range calls {
			requireEnds(name)
		}
		n.Heal()
		time.Sleep(attemptLimit) // for what has begun in the background

		n.onNext(faultproxy.Command("GETRANGE"), faultproxy.Hang()) // after the SCAN
		requireEnds("List")
		synctest.Wait() // until its connection is given up

		n.onNext(faultproxy.Command("PUBSUB"), faultproxy.Hang()) // after the release
		start := time.Now()
		require.NoError(t, calls["Break"](cancelledAfter(t, limit)))
		require.Equal(t, limit, time.Since(start))
	})
}

// Redis 7.0 lists a dead primary that was replaced as a shard without slots, until CLUSTER FORGET.
func TestReplacedPrimaryIsStillListed(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 1)
	successor := set.AddReplica(0)
	admin := successor.Admin()
	set.Nodes[0].Kill()
	require.NoError(t, admin.Do(t.Context(), "cluster", "failover", "takeover").Err())
	redistest.Eventually(t, patience, "the successor serves", func() bool { return admin.Del(t.Context(), "k").Err() == nil })

	l := newTestLocker(t, set.Client(func(o *redis.ClusterOptions) { o.Addrs, o.DialerRetries = []string{successor.Addr()}, 1 }))
	hold(t, l, "k")
	for name, call := range operatorCalls(t, l) {
		require.NoError(t, call(t.Context()), name)
	}
	require.Equal(t, []string{"k"}, keysOf(t, l, "*"))
	d, err := l.Diagnose(t.Context())
	require.NoError(t, err)
	require.NoError(t, d.Err())
}

// With ReplicaOnly all connections of a Sentinel client lead to replicas.
func TestReplicaOnlyIsNamed(t *testing.T) {
	networkBubble(t, func(t *testing.T, _ *miniredis.Miniredis, n *network) {
		n.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.Refuse("READONLY You can't write against a read only replica.")})
		for kind, named := range map[wire.Kind]bool{wire.Single: false, wire.Sentinel: true} {
			n.kind = kind
			_, err := newTestLocker(t, n.topologyClient(t)).Acquire(t.Context(), "k", WithWait(time.Second))
			requireError(t, err, ErrUnavailable, "READONLY")
			for _, name := range []string{"ReplicaOnly", "NewUniversalClient", "ReadOnly"} {
				require.Equal(t, named, strings.Contains(err.Error(), name), err)
			}
		}
	})
}
