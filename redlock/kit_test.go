package redlock

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// instance is a redistest.Server or a memredis.Server.
type instance interface {
	Addr() string
	Client(opts ...func(*redis.Options)) *redis.Client
	Admin() *redis.Client
	Alive() bool
	Kill()
	Restart()
	CommandStats() map[string]int64
	ResetStats()
}

// fleet is some independent servers, each behind a proxy.
type fleet struct {
	t       testing.TB
	servers servers
	proxies proxies
	network *faultproxy.Memory // nil: that of the machine
}

// virtual runs fn in virtual time, on n servers in memory that have been up for a day. Such a test never waits, so it
// does not run in parallel: it would starve the tests whose limits are in real time.
func virtual(t *testing.T, n int, fn func(t *testing.T, x *fleet)) {
	t.Helper()
	redistest.NoServer(t)
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // what clients that were closed have begun ends
		x := &fleet{t: t, network: faultproxy.NewMemory()}
		for i := range n {
			s := memredis.Start(t, x.network, fmt.Sprint("127.0.0.1:", i+1))
			// Like Redis, the server reports its IDs. Otherwise onOneRedis would take each failed dial for a possible failover.
			s.SetReplicas(0)
			x.servers, x.proxies = append(x.servers, s), append(x.proxies, x.proxy(s))
		}
		fn(t, x)
	})
}

// virtualCase is virtual in a subtest.
func virtualCase(t *testing.T, name any, n int, fn func(t *testing.T, x *fleet)) {
	t.Run(fmt.Sprint(name), func(t *testing.T) { virtual(t, n, fn) })
}

// startFleet starts n real servers. Unless ttl is 0 it returns when each has a vote for leases of ttl at the most: soon
// where servers can have a clock of their own, by which they have been up for long.
func startFleet(t testing.TB, n int, ttl time.Duration) *fleet {
	t.Helper()
	var opts []redistest.Option
	age := func() {}
	if ttl > 0 {
		if c, err := redistest.NewClock(t); err == nil {
			require.NoError(t, c.Step(-3*ttl))
			opts = append(opts, redistest.WithClock(c))
			age = func() { require.NoError(t, c.Step(3*ttl)) }
		}
	}
	x := &fleet{t: t}
	for _, s := range startServers(t, n, opts...) {
		x.servers, x.proxies = append(x.servers, s), append(x.proxies, x.proxy(s))
	}
	age()
	if ttl > 0 {
		x.mature(ttl)
	}
	return x
}

// startServers starts real servers that can be instances.
func startServers(t testing.TB, n int, opts ...redistest.Option) []*redistest.Server {
	t.Helper()
	redistest.NeedVersion(t, 7, 0)
	return redistest.StartN(t, n, opts...)
}

// proxy starts one more way to a server.
func (x *fleet) proxy(s instance) *faultproxy.Proxy {
	if x.network == nil {
		return faultproxy.New(x.t, s.Addr())
	}
	// Virtual time passes only when all goroutines wait. So with any delay at all, each server is sent its request before the
	// first reply arrives. Without one, the scheduler would decide whether a quorum ends the call before that.
	p := x.network.NewProxy(x.t, s.Addr())
	p.Slow(time.Nanosecond)
	return p
}

// mature waits until all servers that answer have been up for long enough.
func (x *fleet) mature(ttl time.Duration) {
	x.t.Helper()
	for _, s := range x.servers {
		l := lockerOn(x.t, []redis.UniversalClient{s.Admin()}, holdfast.WithTTL(ttl), WithNodeTimeout(ttl/4))
		require.NoError(x.t, acquire(x.t, l, "mature", holdfast.WithWait(ttl+time.Minute)).Release())
		require.NoError(x.t, l.Close())
	}
}

// clients returns new clients of the servers, through the proxies.
func (x *fleet) clients(opts ...func(*redis.Options)) (all []redis.UniversalClient) {
	for i, s := range x.servers {
		addr := x.proxies[i].Addr()
		all = append(all, s.Client(append([]func(*redis.Options){func(o *redis.Options) { o.Addr = addr }}, opts...)...))
	}
	return all
}

// hooked returns new clients with a hook. They have ContextTimeoutEnabled unless opts say otherwise.
func (x *fleet) hooked(hook redis.Hook, opts ...func(*redis.Options)) []redis.UniversalClient {
	all := x.clients(slices.Insert(opts, 0, func(o *redis.Options) { o.ContextTimeoutEnabled = true })...)
	for _, c := range all {
		c.AddHook(hook)
	}
	return all
}

// locker returns a Locker on new clients, closed at the end of the test.
func (x *fleet) locker(opts ...holdfast.Option) *holdfast.Locker {
	x.t.Helper()
	return lockerOn(x.t, x.clients(), opts...)
}

// onOneRedis returns a Locker to compare a majority with, closed at the end of the test.
func onOneRedis(t testing.TB, client redis.UniversalClient) *holdfast.Locker {
	t.Helper()
	l, err := holdfast.New(client, quiet)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// having returns the servers that have key with the value, by their indexes.
func (x *fleet) having(key, value string) (indexes []int) {
	for i, s := range x.servers {
		if s.Alive() && s.Admin().Get(context.Background(), key).Val() == value {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

// warm makes all instances known to a Locker, and its scripts to them.
func (x *fleet) warm(l *holdfast.Locker) *holdfast.Locker {
	x.t.Helper()
	require.NoError(x.t, x.hold(l, "warm").Release())
	x.clean(patience)
	return l
}

// foreignLockOn puts somebody's lock of "k" on these servers, and nothing on the others.
func (x *fleet) foreignLockOn(indexes ...int) {
	x.servers.do(x.t, "del", "k")
	x.only(indexes...).servers.do(x.t, "set", "k", "x/1")
}

// with returns the fleet for a subtest.
func (x *fleet) with(t testing.TB) *fleet {
	y := *x
	y.t = t
	return &y
}

// only returns a part of the fleet.
func (x *fleet) only(indexes ...int) *fleet {
	part := &fleet{t: x.t, network: x.network}
	for _, i := range indexes {
		part.servers, part.proxies = append(part.servers, x.servers[i]), append(part.proxies, x.proxies[i])
	}
	return part
}

// otherWay returns the same servers behind new proxies.
func (x *fleet) otherWay() *fleet {
	y := &fleet{t: x.t, network: x.network, servers: x.servers}
	for _, s := range x.servers {
		y.proxies = append(y.proxies, x.proxy(s))
	}
	return y
}

// denyChannels lets no message arrive, as for a new user of Redis 7.
func (x *fleet) denyChannels() {
	x.proxies.always(faultproxy.Command("SUBSCRIBE"), faultproxy.Refuse("NOPERM no channels"))
}

// direct returns a Locker that no fault of the proxies is for.
func (x *fleet) direct(opts ...holdfast.Option) *holdfast.Locker {
	x.t.Helper()
	var clients []redis.UniversalClient
	for _, s := range x.servers {
		clients = append(clients, s.Client())
	}
	return lockerOn(x.t, clients, opts...)
}

// ttls returns what is left of a key on each server, negative where it is not.
func (x *fleet) ttls(key string) (all []time.Duration) {
	for _, s := range x.servers {
		all = append(all, s.Admin().PTTL(context.Background(), key).Val())
	}
	return all
}

// everywhere waits until all servers have the lock.
func (x *fleet) everywhere(k *holdfast.Lock) {
	x.t.Helper()
	x.awaitCopies(k.Key(), k.Owner(), len(x.servers))
}

// hold takes a lock, and waits until all servers have it.
func (x *fleet) hold(l *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	x.t.Helper()
	k := acquire(x.t, l, key, opts...)
	x.everywhere(k)
	return k
}

// awaitCopies waits until exactly n servers have key with the value.
func (x *fleet) awaitCopies(key, value string, n int) {
	x.t.Helper()
	redistest.Eventually(x.t, patience, fmt.Sprintf("%d have %.20q", n, key), func() bool { return len(x.having(key, value)) == n })
}

// awaitGone waits until server i does not have "k".
func (x *fleet) awaitGone(i int) {
	x.t.Helper()
	redistest.Eventually(x.t, patience, "it was given back", func() bool { return x.servers[i].Admin().Exists(x.t.Context(), "k").Val() == 0 })
}

// awaitCall calls release, and waits until server i has run the command that was held back.
func (x *fleet) awaitCall(i int, command string, release func()) {
	x.t.Helper()
	before := x.servers[i].CommandStats()[command]
	release()
	redistest.Eventually(x.t, patience, "the late request has run", func() bool { return x.servers[i].CommandStats()[command] > before })
}

// isCounter reports whether key is one of those that fencing leaves.
func isCounter(key string) bool { return key == floorKey || strings.HasSuffix(key, ":fence") }

// clean waits until no server has a key but those that fencing leaves, and marks of a Break that expire. All must run.
func (x *fleet) clean(within time.Duration) {
	x.t.Helper()
	var left []string
	defer func() {
		if x.t.Failed() {
			x.t.Log("left behind:", left)
		}
	}()
	redistest.Eventually(x.t, within, "no key is left", func() bool {
		left = nil
		for i, s := range x.servers {
			keys, err := s.Admin().Keys(context.Background(), "*").Result()
			if err != nil {
				left = append(left, err.Error())
			}
			for _, key := range keys {
				isBreakMark := strings.Contains(key, ":broken:") && s.Admin().PTTL(context.Background(), key).Val() != -1
				if !isCounter(key) && !isBreakMark {
					left = append(left, fmt.Sprintf("%d:%s", i, key))
				}
			}
		}
		return len(left) == 0
	})
}
