package goredis_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redis/goredis"
	"github.com/holdfast-go/holdfast/internal/redis/route"
	"github.com/holdfast-go/holdfast/redlock"
	"github.com/holdfast-go/holdfast/store/group"
)

// longTTL outlasts each stall of a busy machine.
const longTTL = 4 * time.Minute

var (
	quiet = holdfast.WithLogger(slog.New(slog.DiscardHandler))

	// noLookups keeps go-redis from looking up the name of a server.
	noLookups = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
)

func closing[C io.Closer](t *testing.T, c C) C {
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func newLocker(t *testing.T, client redis.UniversalClient, opts ...holdfast.Option) *holdfast.Locker {
	l, err := holdfast.New(client, append([]holdfast.Option{quiet, holdfast.WithTTL(longTTL), holdfast.WithWait(30 * time.Second)}, opts...)...)
	require.NoError(t, err)
	return closing(t, l)
}

// newMajority returns a Locker on a majority of one server.
func newMajority(t *testing.T, client redis.UniversalClient, prefix string) *holdfast.Locker {
	l, err := redlock.New([]redis.UniversalClient{client}, quiet, holdfast.WithTTL(longTTL), holdfast.WithWait(30*time.Second),
		holdfast.WithPrefix(prefix), redlock.WithDurableInstances(), redlock.WithNodeTimeout(3*time.Second))
	require.NoError(t, err)
	return closing(t, l)
}

func succeed(context.Context) error { return nil }

// wrapped is a type of a user's around a client.
type wrapped struct{ redis.UniversalClient }

// opaque is a wrapper whose client cannot be found, because the field is not exported.
type (
	opaque       struct{ hiddenClient }
	hiddenClient = redis.UniversalClient
)

// wrappers are the ways in which a user passes a client, by the suffix of a test's name.
var wrappers = map[string]func(redis.UniversalClient) redis.UniversalClient{
	"":          func(c redis.UniversalClient) redis.UniversalClient { return c },
	", wrapped": func(c redis.UniversalClient) redis.UniversalClient { return wrapped{c} },
	", opaque":  func(c redis.UniversalClient) redis.UniversalClient { return opaque{c} },
}

func newRouter(t *testing.T, client redis.UniversalClient) *route.Router {
	r := route.New(goredis.Adapt(client), route.Owner{Context: t.Context(), Group: new(group.Group)})
	t.Cleanup(func() { r.Close(time.Minute) })
	return r
}

// rig is a server in memory behind a proxy.
type rig struct {
	*faultproxy.Proxy
	server  *miniredis.Miniredis
	options redis.Options
}

// inBubble runs a subtest on virtual time.
func inBubble(t *testing.T, name string, fn func(*testing.T, *rig)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // what closed clients have begun ends
			network := faultproxy.NewMemory()
			r := &rig{server: memredis.Miniredis(t, network, "127.0.0.1:1"), Proxy: network.NewProxy(t, "127.0.0.1:1")}
			r.options = redis.Options{Addr: r.Addr(), Dialer: network.Dial, Protocol: 2, DisableIdentity: true}
			fn(t, r)
		})
	})
}

func (r *rig) client(t *testing.T) *redis.Client { return closing(t, redis.NewClient(&r.options)) }

// ring returns a Ring whose only shard has the rig's options.
func (r *rig) ring(t *testing.T, retries int) *redis.Ring {
	return closing(t, redis.NewRing(&redis.RingOptions{
		Addrs: map[string]string{"only": r.Addr()}, MaxRetries: retries, HeartbeatFrequency: time.Hour,
		NewClient: func(*redis.Options) *redis.Client { return redis.NewClient(&r.options) },
	}))
}

func byName(addr string) string { return strings.Replace(addr, "127.0.0.1", "redis.test", 1) }

// dialByName reaches the servers of a test only under the name that byName gives them.
func dialByName(ctx context.Context, network, addr string) (net.Conn, error) {
	port, ok := strings.CutPrefix(addr, "redis.test:")
	if !ok {
		return nil, fmt.Errorf("no route to %s", addr)
	}
	return new(net.Dialer).DialContext(ctx, network, "127.0.0.1:"+port)
}

func translate(o *redis.Options) *redis.Client {
	o.Addr, o.MaintNotificationsConfig = byName(o.Addr), noLookups
	return redis.NewClient(o)
}

// behindGateway returns a client that has the same address as all others, but its own way to its server.
func behindGateway(o *redis.Options) *redis.Client {
	addr := o.Addr
	o.Addr, o.MaintNotificationsConfig = "gateway.test:1", noLookups
	o.Dialer = func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	return redis.NewClient(o)
}
