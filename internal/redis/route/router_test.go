package route_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func incr(ctx context.Context, to wire.Sender) error { return send(ctx, to, "incr", "n") }

// The old primary stays up and writable, as it does for seconds after a failover.
func TestSentinelSwitchesPrimary(t *testing.T) {
	set, ctx := redistest.StartSentinel(t), t.Context()
	client := set.Client()
	r := newRouter(t, client)
	require.NoError(t, incr(ctx, r.ordinary))
	require.NoError(t, set.Replica.Admin().Do(ctx, "replicaof", "no", "one").Err())
	require.NoError(t, set.Replica.Admin().Set(ctx, "n", 100, 0).Err())
	for _, s := range set.Sentinels {
		require.NoError(t, s.Admin().Do(ctx, "sentinel", "remove", set.MasterName).Err())
		require.NoError(t, s.Admin().Do(ctx, "sentinel", "monitor", set.MasterName, "127.0.0.1", set.Replica.Port(), 2).Err())
	}
	subscription := client.Subscribe(ctx, "news") // its dial tells the client of the switch
	require.NoError(t, subscription.Close())
	require.NoError(t, incr(ctx, r.ordinary))
	require.Equal(t, "101", set.Replica.Admin().Get(ctx, "n").Val())
}

// A hook of the Cluster client sees each command once, and its key decides where the command goes.
func TestClusterRedirects(t *testing.T) {
	set, ctx := redistest.StartCluster(t, 2), t.Context()
	client := set.Client()
	client.AddHook(redistest.EachCommand(func(cmd redis.Cmder) {
		if cmd.Name() == "incr" {
			cmd.Args()[1] = "{b}" + cmd.Args()[1].(string)
		}
	}))
	r := newRouter(t, client)
	const slot = 3300 // of {b}, on node 0
	eachWay := func() {
		require.NoError(t, incr(ctx, r.ordinary))
		require.NoError(t, wire.FirstError(r.renewals.SendAll(ctx, []wire.Command{wire.New("incr", "n"), wire.New("incr", "n")})))
		require.NoError(t, r.sendPinned(ctx, "incr", "n"))
	}
	eachWay()
	set.BeginMove(slot, 1)
	set.MoveKeys(slot, 1)
	eachWay() // ASK
	set.FinishMove(slot, 1)
	eachWay() // MOVED
	require.Equal(t, "12", set.Nodes[1].Admin().Get(ctx, "{b}n").Val())
}

func TestServerAtMaxClients(t *testing.T) {
	server, ctx := redistest.Start(t), t.Context()
	client := server.Client()
	require.NoError(t, client.ConfigSet(ctx, "maxclients", "1").Err())
	r := newRouter(t, client)
	require.NoError(t, incr(ctx, r.ordinary))
	require.NoError(t, r.sendPinned(ctx, "incr", "n"))
	require.Equal(t, "2", client.Get(ctx, "n").Val())
}

// limiter is a [redis.Limiter] for one goroutine at a time.
type limiter struct {
	refusal atomic.Pointer[error]
	results []error
}

func (l *limiter) Allow() error {
	if err := l.refusal.Swap(nil); err != nil {
		return *err
	}
	return nil
}

func (l *limiter) ReportResult(err error) { l.results = append(l.results, err) }

func TestLimiter(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		limit, refusal := new(limiter), errors.New("too many")
		r.options.Limiter = limit
		l, _ := r.connect()
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		limit.refusal.Store(&refusal)
		require.ErrorIs(t, send(t.Context(), l.ordinary, "ping"), refusal)
		r.Inject(faultproxy.Rule{Match: faultproxy.Command("incr"), Do: faultproxy.Hang()})
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		require.Error(t, incr(ctx, l.ordinary))
		require.Equal(t, []error{nil, context.DeadlineExceeded}, limit.results)
		require.Equal(t, 1, r.Count("hello"))
	})
}

// A circuit breaker that counted NOSCRIPT as a failure would refuse the EVAL that cures it.
func TestLimiterSeesNoFailureInAnUnknownScript(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		limit, unknown := new(limiter), wire.New("evalsha", "da39a3ee5e6b4b0d3255bfef95601890afd80709", 0)
		r.options.Limiter = limit
		l, _ := r.connect()
		require.ErrorContains(t, l.ordinary.Send(t.Context(), unknown).Err, "NOSCRIPT")
		require.Equal(t, []error{nil}, limit.results)

		r.Inject(faultproxy.Rule{Match: faultproxy.Command("incr"), Do: faultproxy.Refuse("OOM no memory")})
		l.ordinary.SendAll(t.Context(), []wire.Command{unknown, wire.New("incr", "n")})
		require.ErrorContains(t, limit.results[1], "OOM")
	})
}
