package holdfasttest_test

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/redlock"
)

// server is a real server, or one in memory.
type server interface {
	Client(opts ...func(*redis.Options)) *redis.Client
	Admin() *redis.Client
	Restart()
}

// node is a server behind a proxy.
type node struct {
	server
	proxy *faultproxy.Proxy
}

// realNodes starts n real servers, which all checks share.
func realNodes(t *testing.T, n int) func(*testing.T) []node {
	var nodes []node
	for _, s := range redistest.StartN(t, n) {
		nodes = append(nodes, node{s, faultproxy.New(t, s.Addr())})
	}
	return func(*testing.T) []node { return nodes }
}

// perCheck calls start once for each check, as each has a bubble of its own.
func perCheck[T any](start func(*testing.T) T) func(*testing.T) T {
	started := map[*testing.T]T{}
	return func(t *testing.T) T {
		if _, ok := started[t]; !ok {
			started[t] = start(t)
		}
		return started[t]
	}
}

// foundation is one Redis if there is one node, and else a majority.
func foundation(nodes func(*testing.T) []node, defaults ...holdfast.Option) holdfasttest.Foundation {
	return holdfasttest.Foundation{
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			l, err := connect(t, nodes(t), slices.Concat(defaults, opts))
			require.NoError(t, err)
			return l
		},
		Cut: func(t *testing.T) (heal func()) {
			for _, n := range nodes(t) {
				n.proxy.Down()
			}
			return func() {
				for _, n := range nodes(t) {
					require.NoError(t, n.proxy.Up())
				}
			}
		},
		Failover: func(t *testing.T) { nodes(t)[0].Restart() }, // it loses all that it had
		Forget: func(t *testing.T, key string) {
			for _, n := range nodes(t) {
				require.NoError(t, n.Admin().Del(t.Context(), key).Err())
			}
		},
		Left: func(t *testing.T) (keys []string) {
			for _, n := range nodes(t) {
				keys = append(keys, n.Admin().Keys(t.Context(), "*").Val()...)
			}
			return slices.DeleteFunc(keys, func(key string) bool { return isCounter(key) || strings.Contains(key, "holdfast:primary") })
		},
	}
}

// connect returns a Locker on new clients, as each process has its own.
func connect(t *testing.T, nodes []node, opts []holdfast.Option) (*holdfast.Locker, error) {
	var clients []redis.UniversalClient
	for _, n := range nodes {
		c := n.Client(func(o *redis.Options) { o.Addr = n.proxy.Addr() })
		t.Cleanup(func() { _ = c.Close() })
		clients = append(clients, c)
	}
	if len(clients) == 1 {
		return holdfast.New(clients[0], opts...)
	}
	return redlock.New(clients, opts...)
}

func TestRedis(t *testing.T) {
	redistest.Long(t)
	if !redistest.Alone(t) { // TestStore must have all Lockers of its process
		return
	}
	holdfasttest.TestStore(t, foundation(realNodes(t, 1)))
}

// A majority of five servers, which have votes when they have been up for the longest lease.
func TestRedlock(t *testing.T) {
	redistest.Long(t)
	redistest.NeedVersion(t, 7, 0)
	if !redistest.Alone(t) { // TestStore must have all Lockers of its process
		return
	}
	// The node timeout is nearly the shortest lease, because Inspect, Break and Jobs are not retried.
	f := foundation(realNodes(t, 5), redlock.WithLongestTTL(4*time.Second), redlock.WithNodeTimeout(900*time.Millisecond))
	l := f.New(t, holdfast.WithTTL(time.Second))
	k, err := l.Acquire(t.Context(), "mature", holdfast.WithWait(time.Minute))
	require.NoError(t, err)
	require.NoError(t, k.Release())
	require.NoError(t, l.Close())
	holdfasttest.TestStore(t, f)
}

// The same on miniredis, in virtual time.
func TestMiniredis(t *testing.T) {
	mini := perCheck(func(t *testing.T) *miniredis.Miniredis { return memredis.NewMiniredis(t) })
	holdfasttest.TestStore(t, holdfasttest.Foundation{
		Virtual: true,
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			m := mini(t)
			c := redis.NewClient(&redis.Options{
				Addr: "127.0.0.1:1", Protocol: 2, DisableIdentity: true,
				Dialer: func(context.Context, string, string) (net.Conn, error) { return m.Dial() },
			})
			t.Cleanup(func() { _ = c.Close() })
			l, err := holdfast.New(c, opts...)
			require.NoError(t, err)
			return l
		},
		Forget: func(t *testing.T, key string) { mini(t).Del(key) },
	})
}

// A majority of servers in memory, in virtual time.
func TestRedlockInMemory(t *testing.T) {
	holdfasttest.TestStore(t, virtualMajority(perCheck(nodesInMemory), time.Second))
}

func nodesInMemory(t *testing.T) (nodes []node) {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // virtual time, in which go-redis ends what it has begun
	network := faultproxy.NewMemory()
	for i := range 3 {
		s := memredis.Start(t, network, fmt.Sprint("127.0.0.1:", i+1))
		nodes = append(nodes, node{s, network.NewProxy(t, s.Addr())})
	}
	return nodes
}

func virtualMajority(nodes func(*testing.T) []node, ttl time.Duration) holdfasttest.Foundation {
	f := foundation(nodes, redlock.WithLongestTTL(4*ttl))
	f.Virtual, f.TTL = true, ttl
	f.Failover = func(t *testing.T) {
		synctest.Wait() // until all have the lock that a majority has
		nodes(t)[0].Restart()
	}
	return f
}

// isCounter reports whether a key is to stay.
func isCounter(key string) bool {
	return strings.HasSuffix(strings.TrimSuffix(key, "{}"), ":fence") || key == "holdfast:floor" || key == "holdfast:jobs" ||
		strings.HasSuffix(key, ":tick:done") || strings.HasSuffix(key, ":about")
}
