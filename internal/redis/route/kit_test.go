package route_test

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redis/goredis"
	"github.com/holdfast-go/holdfast/internal/redis/route"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/group"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// rig is a server in memory behind a proxy, in virtual time.
type rig struct {
	*faultproxy.Proxy
	t       *testing.T
	server  *miniredis.Miniredis
	options redis.Options
	open    atomic.Int32 // connections
}

func bubble(t *testing.T, fn func(*testing.T, *rig)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // what closed clients have begun ends
		r, memory := &rig{t: t, server: miniredis.NewMiniRedis()}, faultproxy.NewMemory()
		t.Cleanup(r.server.Close)
		first, err := r.server.Dial() // which starts it
		require.NoError(t, err)
		require.NoError(t, first.Close())
		memory.Host("127.0.0.1:1", r.server.Server().ServeConn)
		r.Proxy = memory.NewProxy(t, "127.0.0.1:1")
		r.options = redis.Options{Addr: r.Addr(), Protocol: 2, DisableIdentity: true, PoolSize: 50}
		r.options.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			c, err := memory.Dial(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			r.open.Add(1)
			return &counted{Conn: c, rig: r}, nil
		}
		fn(t, r)
	})
}

func (r *rig) connect() (*router, *redis.Client) { return connect(r.t, &r.options) }

func connect(t *testing.T, o *redis.Options) (*router, *redis.Client) {
	client := redis.NewClient(o)
	t.Cleanup(func() { _ = client.Close() })
	return newRouter(t, client), client
}

// router is a Router with its lanes.
type router struct {
	*route.Router
	ordinary, renewals wire.Sender
}

func newRouter(t *testing.T, client redis.UniversalClient) *router {
	r := route.New(goredis.Adapt(client), route.Owner{Context: t.Context(), Group: new(group.Group)})
	t.Cleanup(func() { r.Close(time.Minute) })
	return &router{r, r.Sender(wire.Ordinary), r.Sender(wire.Renewals)}
}

// sendPinned sends one command on a connection of its own.
func (r *router) sendPinned(ctx context.Context, args ...any) error {
	return r.Pin(ctx, wire.Ordinary, func(p wire.Pinned) error { return send(ctx, p, args...) })
}

type counted struct {
	net.Conn
	rig    *rig
	closed sync.Once
}

func (c *counted) Close() error {
	c.closed.Do(func() { c.rig.open.Add(-1) })
	return c.Conn.Close()
}

func send(ctx context.Context, s wire.Sender, args ...any) error {
	return s.Send(ctx, wire.New(args...)).Err
}

// concurrently runs fn n times, each on a goroutine that starts a pause after the one before.
func concurrently(n int, pause time.Duration, fn func(i int)) (wait func()) {
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { fn(i) })
		time.Sleep(pause)
	}
	return wg.Wait
}

// trace is what hooks have seen.
type trace struct {
	mu   sync.Mutex
	seen []string
}

func (t *trace) take() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	seen := slices.Clone(t.seen)
	t.seen = nil
	return seen
}

type spanKey struct{}

// tracer is a hook that notes its name, what it sees, and the span of the context.
type tracer struct {
	*trace
	name string
}

func (h tracer) note(ctx context.Context, what string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	span, _ := ctx.Value(spanKey{}).(string)
	h.seen = append(h.seen, h.name+" "+what+span)
}

func (h tracer) DialHook(next redis.DialHook) redis.DialHook {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		h.note(ctx, "dial")
		return next(ctx, network, addr)
	}
}

func (h tracer) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		h.note(ctx, cmd.Name())
		return next(ctx, cmd)
	}
}

func (h tracer) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		h.note(ctx, "pipeline")
		return next(ctx, cmds)
	}
}
