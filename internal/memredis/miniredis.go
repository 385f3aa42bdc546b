package memredis

import (
	"runtime"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// Miniredis puts a miniredis, which runs any script, on a network until the end of the test. Leases end by the time
// of the bubble.
func Miniredis(t testing.TB, network *faultproxy.Memory, addr string) *miniredis.Miniredis {
	t.Helper()
	m := NewMiniredis(t)
	Host(network, addr, m)
	return m
}

// NewMiniredis is Miniredis on no network.
func NewMiniredis(t testing.TB) *miniredis.Miniredis {
	m := miniredis.NewMiniRedis()
	m.ClockTTL(true)
	t.Cleanup(m.Close)
	return m
}

// Host starts a miniredis, also one that was closed, at an address of a network.
func Host(network *faultproxy.Memory, addr string, m *miniredis.Miniredis) {
	conn, err := m.Dial() // which starts it
	if err != nil {
		panic(err) // it opens no socket
	}
	_ = conn.Close()
	network.Host(addr, m.Server().ServeConn)
}

// Client returns a new client of an address in a network, closed at the end of the test.
func Client(t Test, network *faultproxy.Memory, addr string, opts ...func(*redis.Options)) *redis.Client {
	o := &redis.Options{Addr: addr, Protocol: 2, DisableIdentity: true, Dialer: network.Dial}
	for _, f := range opts {
		f(o)
	}
	c := redis.NewClient(o)
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// DropPooledTimers empties the sync.Pool of timers that go-redis uses to wait for a connection. Such a timer must not enter
// or leave a bubble, so call this before and after one in which a client's pool can be full.
func DropPooledTimers() {
	runtime.GC()
	runtime.GC()
}
