package holdfasttest_test

import (
	"context"
	"fmt"
	"net"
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

// farm is some real servers, each behind a proxy.
type farm struct {
	servers []*redistest.Server
	proxies []*faultproxy.Proxy
}

func startFarm(t *testing.T, n int) *farm {
	x := &farm{servers: redistest.StartN(t, n)}
	for _, s := range x.servers {
		x.proxies = append(x.proxies, faultproxy.New(t, s.Addr()))
	}
	return x
}

// clients returns new clients of all servers, as each process has its own.
func (x *farm) clients(t *testing.T) (all []redis.UniversalClient) {
	for _, p := range x.proxies {
		c := redis.NewClient(&redis.Options{Addr: p.Addr()})
		t.Cleanup(func() { _ = c.Close() })
		all = append(all, c)
	}
	return all
}

func (x *farm) cut(t *testing.T) (heal func()) { return cutOff(t, x.proxies) }

func cutOff(t *testing.T, proxies []*faultproxy.Proxy) (heal func()) {
	for _, p := range proxies {
		p.Down()
	}
	return func() {
		for _, p := range proxies {
			require.NoError(t, p.Up())
		}
	}
}

// restart makes one server lose all that it had.
func (x *farm) restart(*testing.T) {
	x.servers[0].Kill()
	x.servers[0].Restart()
}

func (x *farm) forget(t *testing.T, key string) {
	for _, s := range x.servers {
		require.NoError(t, s.Admin().Del(t.Context(), key).Err())
	}
}

// left returns all keys but the counters, which stay.
func (x *farm) left(t *testing.T) (keys []string) {
	for _, s := range x.servers {
		for _, key := range s.Admin().Keys(t.Context(), "*").Val() {
			if !isCounter(key) {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

func (x *farm) foundation(newLocker func(*testing.T, ...holdfast.Option) (*holdfast.Locker, error)) holdfasttest.Foundation {
	return holdfasttest.Foundation{
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			l, err := newLocker(t, opts...)
			require.NoError(t, err)
			return l
		},
		Cut: x.cut, Failover: x.restart, Forget: x.forget, Left: x.left,
	}
}

func TestRedis(t *testing.T) {
	redistest.Long(t)
	if !redistest.Alone(t) { // TestStore must have all Lockers of its process
		return
	}
	x := startFarm(t, 1)
	holdfasttest.TestStore(t, x.foundation(func(t *testing.T, opts ...holdfast.Option) (*holdfast.Locker, error) {
		return holdfast.New(x.clients(t)[0], opts...)
	}))
}

// A majority of five servers, which have votes when they have been up for the longest lease.
func TestRedlock(t *testing.T) {
	redistest.Long(t)
	redistest.NeedVersion(t, 7, 0)
	if !redistest.Alone(t) { // TestStore must have all Lockers of its process
		return
	}
	x := startFarm(t, 5)
	f := x.foundation(func(t *testing.T, opts ...holdfast.Option) (*holdfast.Locker, error) {
		return redlock.New(x.clients(t), append([]holdfast.Option{
			redlock.WithLongestTTL(4 * time.Second), redlock.WithNodeTimeout(250 * time.Millisecond),
		}, opts...)...)
	})
	l := f.New(t, holdfast.WithTTL(time.Second))
	k, err := l.Acquire(t.Context(), "mature", holdfast.WithWait(time.Minute))
	require.NoError(t, err)
	require.NoError(t, k.Release())
	require.NoError(t, l.Close())
	holdfasttest.TestStore(t, f)
}

// The same on miniredis, in virtual time.
func TestMiniredis(t *testing.T) {
	servers := map[*testing.T]*miniredis.Miniredis{}
	holdfasttest.TestStore(t, holdfasttest.Foundation{
		Virtual: true,
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			m := servers[t]
			if m == nil {
				m = memredis.NewMiniredis(t)
				servers[t] = m
			}
			c := redis.NewClient(&redis.Options{
				Addr: "127.0.0.1:1", Protocol: 2, DisableIdentity: true,
				Dialer: func(context.Context, string, string) (net.Conn, error) { return m.Dial() },
			})
			t.Cleanup(func() { _ = c.Close() })
			l, err := holdfast.New(c, opts...)
			require.NoError(t, err)
			return l
		},
		Forget: func(t *testing.T, key string) { servers[t].Del(key) },
	})
}

// A majority of servers in memory, in virtual time.
func TestRedlockInMemory(t *testing.T) {
	type farm struct {
		network *faultproxy.Memory
		servers []*memredis.Server
		proxies []*faultproxy.Proxy
	}
	farms := map[*testing.T]*farm{}
	start := func(t *testing.T) *farm {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // virtual time, in which go-redis ends what it has begun
		x := &farm{network: faultproxy.NewMemory()}
		for i := range 3 {
			s := memredis.Start(t, x.network, fmt.Sprint("127.0.0.1:", i+1))
			x.servers, x.proxies = append(x.servers, s), append(x.proxies, x.network.NewProxy(t, s.Addr()))
		}
		return x
	}
	holdfasttest.TestStore(t, holdfasttest.Foundation{
		Virtual: true,
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			if farms[t] == nil {
				farms[t] = start(t)
			}
			var clients []redis.UniversalClient
			for i, s := range farms[t].servers {
				clients = append(clients, s.Client(func(o *redis.Options) { o.Addr = farms[t].proxies[i].Addr() }))
			}
			l, err := redlock.New(clients, append([]holdfast.Option{redlock.WithLongestTTL(4 * time.Second)}, opts...)...)
			require.NoError(t, err)
			return l
		},
		Cut: func(t *testing.T) (heal func()) { return cutOff(t, farms[t].proxies) },
		Failover: func(t *testing.T) {
			synctest.Wait() // until all have the lock that a majority has
			farms[t].servers[0].Restart()
		},
		Forget: func(t *testing.T, key string) {
			for _, s := range farms[t].servers {
				s.Do("DEL", key)
			}
		},
		Left: func(t *testing.T) (keys []string) {
			for _, s := range farms[t].servers {
				for key := range s.Data() {
					if !isCounter(key) {
						keys = append(keys, key)
					}
				}
			}
			return keys
		},
	})
}

// isCounter reports whether a key is to stay.
func isCounter(key string) bool {
	return strings.HasSuffix(strings.TrimSuffix(key, "{}"), ":fence") || key == "holdfast:floor" ||
		strings.HasSuffix(key, ":readers") || strings.HasSuffix(key, ":tick:done") || strings.HasSuffix(key, ":about")
}
