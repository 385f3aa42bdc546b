package redlock

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Clients that reach the same server, by whatever ways, are an error that names both
// addresses, at the first use and at each later one, and nothing is taken anywhere; also when
// that server would look like a majority, because no other one is up.
func TestSameServer(t *testing.T) {
	x := startFleet(t, 3, 0)
	s, other, third, proxy := x.servers[0], x.servers[1], x.servers[2], x.proxies[0]
	named := func(addr string) *redis.Client { return s.Client(func(o *redis.Options) { o.Addr = addr }) }
	local := strings.Replace(s.Addr(), "127.0.0.1", "localhost", 1)
	one := s.Client()
	for name, c := range map[string]struct {
		first, second redis.UniversalClient
		addr          string // of the second
	}{
		"the same address": {s.Client(), s.Client(), s.Addr()},
		"other name":       {s.Client(), named(local), local},
		"other way":        {s.Client(), named(proxy.Addr()), proxy.Addr()},
		"other database":   {s.Client(), s.Client(func(o *redis.Options) { o.DB = 1 }), s.Addr()},
		"the same pool":    {one, one.WithTimeout(patience), s.Addr()},
		"the same inside":  {one, &wrapper{Client: one}, s.Addr()},
	} {
		for _, rest := range [][]redis.UniversalClient{
			{other.Client()}, {nowhere(t)}, {s.Client()}, {other.Client(), third.Client(), s.Client()}, {nowhere(t), nowhere(t), nowhere(t)}, nil,
		} {
			t.Run(fmt.Sprint(name, len(rest)), func(t *testing.T) {
				clients := append([]redis.UniversalClient{c.first, c.second}, rest...)
				l := lockerOn(t, clients, lasting(WithNodeTimeout(5*time.Second))...)
				x.servers.resetStats()
				for i := range 3 {
					k, err := l.Acquire(t.Context(), "k", holdfast.WithWait(time.Duration(i)*patience))
					require.Nil(t, k)
					require.ErrorIs(t, err, holdfast.ErrInvalid)
					require.NotErrorIs(t, err, holdfast.ErrUnavailable)
					same := as[*SameServerError](t, err)
					if len(rest) == 0 {
						require.Equal(t, [2]string{s.Addr(), c.addr}, same.Addrs)
					}
				}
				require.Zero(t, x.servers.calls("set", "evalsha", "eval", "script|load"), "nothing is sent but INFO")
			})
		}
	}
}

// A second way to a server that opens only after first contact never gives it a second
// vote, whoever asks for the lock and however long.
func TestSameServerMetLater(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		again := x.proxy(x.servers[0])
		again.Down()
		x.proxies[1:].down()
		clients := append(x.clients()[:2], x.servers[0].Client(func(o *redis.Options) { o.Addr = again.Addr() }))
		l := lockerOn(t, clients, lasting()...)
		requireUnavailable(t, tryErr(t, l, "k"))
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
	for _, opts := range [][]holdfast.Option{nil, {WithDurableInstances()}} {
		virtualCase(t, len(opts), 3, func(t *testing.T, x *fleet) {
			opts := append([]holdfast.Option{holdfast.WithTTL(2 * time.Second)}, opts...)
			l := x.locker(opts...)
			k := x.hold(l, "k")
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
	for _, opts := range [][]holdfast.Option{steady(), lasting()} {
		l := lockerOn(t, clients, opts...)
		err := acquireErr(t, l, "k", holdfast.WithWait(time.Minute))
		require.ErrorIs(t, err, holdfast.ErrInvalid)
		require.ErrorContains(t, err, "cluster")
	}
}
