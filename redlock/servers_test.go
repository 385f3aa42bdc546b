package redlock

import (
	"errors"

	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Clients that reach the same server, by whatever ways, are an error that names both
// addresses, at the first use and at each later one, and nothing is taken anywhere; also when
// that server would look like a majority, because no other one is up.
func TestSameServer(t *testing.T) {
	servers := startServers(t, 3)
	s, other, third := servers[0], servers[1], servers[2]
	proxy := faultproxy.New(t, s.Addr())
	named := func(addr string) *redis.Client { return s.Client(func(o *redis.Options) { o.Addr = addr }) }
	local := fmt.Sprint("localhost:", s.Port())
	one := s.Client()
	for name, c := range map[string]struct {
		first, second redis.UniversalClient
		addr          string // of the second
	}{
		"the same address": {s.Client(), s.Client(), s.Addr()},
		"other name":       {s.Client(), named(local), local},
		"other way":        {s.Client(), named(proxy.Addr()), proxy.Addr()},
		"other database":   {s.Client(), s.Client(func(o *redis.Options) { o.DB = 1 }), s.Addr()},
		"the same pool":    {one, one.WithTimeout(time.Second), s.Addr()},
		"the same inside":  {one, &wrapper{Client: one}, s.Addr()},
	} {
		for _, rest := range [][]redis.UniversalClient{
			{other.Client()}, {nowhere(t)}, {s.Client()}, {other.Client(), third.Client(), s.Client()}, {nowhere(t), nowhere(t), nowhere(t)}, nil,
		} {
			t.Run(fmt.Sprint(name, len(rest)), func(t *testing.T) {
				clients := append([]redis.UniversalClient{c.first, c.second}, rest...)
				l, err := New(clients, append(lasting(WithNodeTimeout(5*time.Second)), quiet)...)
				require.NoError(t, err)
				defer l.Close()
				for _, server := range servers {
					server.ResetStats()
				}
				for i := range 3 {
					k, err := l.Acquire(t.Context(), "k", holdfast.WithWait(time.Duration(i)*time.Second))
					require.Nil(t, k)
					require.ErrorIs(t, err, holdfast.ErrInvalid)
					require.NotErrorIs(t, err, holdfast.ErrUnavailable)
					var same *SameServerError
					require.ErrorAs(t, err, &same)
					if len(rest) == 0 {
						require.Equal(t, [2]string{s.Addr(), c.addr}, same.Addrs)
					}
				}
				for _, server := range servers {
					stats := server.CommandStats()
					require.Zero(t, stats["set"]+stats["evalsha"]+stats["eval"]+stats["script|load"], "nothing is sent but INFO")
				}
			})
		}
	}
}

// A second way to a server that opens only after first contact never gives it a second
// vote, whoever asks for the lock and however long.
func TestSameServerMetLater(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		again := x.proxy(x.servers[0])
		again.Down()
		x.proxies[1].Down()
		x.proxies[2].Down()
		clients := append(x.clients()[:2], x.servers[0].Client(func(o *redis.Options) { o.Addr = again.Addr() }))
		l := lockerOn(t, clients, lasting()...)
		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		require.NotErrorIs(t, err, holdfast.ErrInvalid)
		require.NoError(t, again.Up())
		redistest.Eventually(t, patience, "it is met", func() bool {
			k, err := l.Acquire(t.Context(), "k", holdfast.WithWait(300*time.Millisecond))
			require.Nil(t, k, "one server is no majority")
			require.Error(t, err)
			return errors.As(err, new(*SameServerError))
		})
		x.clean(patience)
		require.NoError(t, x.proxies[1].Up())
		redistest.Eventually(t, patience, "two servers have one vote each", func() bool {
			k, err := l.TryAcquire(t.Context(), "k")
			return err == nil && k.Release() == nil
		})
		x.clean(patience)
	})
}

// An address that comes to lead to a server with a vote, while a lock is held, gives it
// no second one: the lock is lost, and not held twice.
func TestRepointed(t *testing.T) {
	t.Parallel()
	for _, opts := range [][]holdfast.Option{nil, {WithDurableInstances()}} {
		virtual(t, 3, func(t *testing.T, x *fleet) {
			opts := append([]holdfast.Option{holdfast.WithTTL(2 * time.Second)}, opts...)
			l := x.locker(opts...)
			k := acquire(t, l, "k")
			x.everywhere(k)
			x.proxies[2].SetBackend(x.servers[0].Addr())
			x.proxies[2].CutAll()
			require.NoError(t, k.Err())
			renewed(t, 2, k) // two of three are what they were
			x.proxies[1].Down()
			second := acquire(t, x.direct(opts...), "k")
			require.ErrorIs(t, k.Err(), holdfast.ErrLost)
			require.NoError(t, second.Release())
		})
	}
}

// The members of a cluster are no instances, and that is said at once.
func TestClusterMembers(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 3)
	var clients []redis.UniversalClient
	for _, s := range set.Nodes {
		clients = append(clients, s.Client())
	}
	for _, opts := range [][]holdfast.Option{{holdfast.WithTTL(time.Second)}, lasting()} {
		l := lockerOn(t, clients, opts...)
		_, err := l.Acquire(t.Context(), "k", holdfast.WithWait(time.Minute))
		require.ErrorIs(t, err, holdfast.ErrInvalid)
		require.ErrorContains(t, err, "cluster")
	}
}
