package redisfence

import (
	"flag"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "16") // the flag exists; these tests wait more than they work
	leaktest.Main(m)
}

func newFence(t *testing.T, c redis.UniversalClient, opts ...Option) *Fence {
	t.Helper()
	f, err := New(c, opts...)
	require.NoError(t, err)
	return f
}

// proxied returns a server in the memory of a bubble, a proxy before it, and a Fence through it that knows
// all scripts, with go-redis's default retries.
func proxied(t *testing.T) (*miniredis.Miniredis, *faultproxy.Proxy, *Fence) {
	t.Helper()
	network := faultproxy.NewMemory()
	s := memredis.Miniredis(t, network, "127.0.0.1:1")
	p := network.NewProxy(t, "127.0.0.1:1")
	f := newFence(t, memredis.Client(t, network, p.Addr()))
	require.NoError(t, f.Enter(t.Context(), "warm", 1))
	for _, op := range writes {
		require.NoError(t, op.do(f, t, "warm:"+op.name, 1))
	}
	return s, p, f
}

// onRedis returns a real server and a Fence on it.
func onRedis(t *testing.T) (*redistest.Server, *Fence) {
	t.Helper()
	s := redistest.Start(t)
	return s, newFence(t, s.Client())
}

func onMiniredis(t *testing.T, opts ...Option) (*miniredis.Miniredis, *Fence) {
	t.Helper()
	s := miniredis.RunT(t)
	c := redis.NewClient(&redis.Options{Addr: s.Addr()})
	t.Cleanup(func() { _ = c.Close() })
	return s, newFence(t, c, opts...)
}

// operation is a method of Fence.
type operation struct {
	name string
	do   func(f *Fence, t *testing.T, key string, token fencing.Token, rules ...fencing.Rule) error
}

// writes are all operations that change a value; they leave text in it.
var writes = []operation{
	{"set", func(f *Fence, t *testing.T, key string, token fencing.Token, rules ...fencing.Rule) error {
		return f.Set(t.Context(), key, "v", 0, token, rules...)
	}},
	{"hset", func(f *Fence, t *testing.T, key string, token fencing.Token, rules ...fencing.Rule) error {
		return f.HSet(t.Context(), key, "field", "v", token, rules...)
	}},
	{"append", func(f *Fence, t *testing.T, key string, token fencing.Token, rules ...fencing.Rule) error {
		return f.Append(t.Context(), key, "v", token, rules...)
	}},
	{"del", func(f *Fence, t *testing.T, key string, token fencing.Token, rules ...fencing.Rule) error {
		return f.Del(t.Context(), key, token, rules...)
	}},
}

// calls are all operations with a token.
var calls = append(writes, operation{"enter", func(f *Fence, t *testing.T, key string, token fencing.Token, rules ...fencing.Rule) error {
	return f.Enter(t.Context(), key, token, rules...)
}})
