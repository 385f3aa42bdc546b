package redlock

import (
	"context"
	"fmt"
	"regexp"
	"runtime"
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
	servers []instance
	proxies []*faultproxy.Proxy
	network *faultproxy.Memory // nil: that of the machine
}

// virtual runs fn in virtual time, on n servers in memory that have been up for a day.
func virtual(t *testing.T, n int, fn func(t *testing.T, x *fleet)) {
	t.Helper()
	redistest.NoServer(t)
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // what clients that were closed have begun ends
		x := &fleet{t: t, network: faultproxy.NewMemory()}
		for i := range n {
			s := memredis.Start(t, x.network, fmt.Sprint("127.0.0.1:", i+1))
			x.servers, x.proxies = append(x.servers, s), append(x.proxies, x.proxy(s))
		}
		fn(t, x)
	})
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
	if x.network != nil {
		return x.network.NewProxy(x.t, s.Addr())
	}
	return faultproxy.New(x.t, s.Addr())
}

// mature waits until all servers that answer have been up for long enough.
func (x *fleet) mature(ttl time.Duration) {
	x.t.Helper()
	for _, s := range x.servers {
		l, err := New([]redis.UniversalClient{s.Admin()}, holdfast.WithTTL(ttl), quiet)
		require.NoError(x.t, err)
		ctx, cancel := context.WithTimeout(context.Background(), ttl+time.Minute)
		k, err := l.Acquire(ctx, "mature")
		cancel()
		require.NoError(x.t, err)
		require.NoError(x.t, k.Release())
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

// locker returns a Locker on new clients, closed at the end of the test.
func (x *fleet) locker(opts ...holdfast.Option) *holdfast.Locker {
	x.t.Helper()
	return lockerOn(x.t, x.clients(), opts...)
}

// lockerOn returns a quiet Locker on these clients, closed at the end of the test.
func lockerOn(t testing.TB, clients []redis.UniversalClient, opts ...holdfast.Option) *holdfast.Locker {
	t.Helper()
	l, err := New(clients, append([]holdfast.Option{quiet}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// lockerOf is lockerOn for a store whose transports the test has chosen.
func lockerOf(t testing.TB, s *store, opts ...holdfast.Option) *holdfast.Locker {
	t.Helper()
	l, err := holdfast.NewWithStore(s, append([]holdfast.Option{quiet}, opts...)...)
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

// taking matches the requests for the lock of key, on instances that vote at once.
func taking(key string) func(cmd []string) bool {
	s := newScripts(0, true, 0)
	return func(cmd []string) bool {
		if strings.EqualFold(cmd[0], "set") {
			return cmd[1] == key
		}
		return len(cmd) > 4 && cmd[3] == key && (cmd[1] == s.take.Digest() || cmd[1] == s.accept.Digest())
	}
}

// giving matches the requests that give the lock of key up.
func giving(key string) func(cmd []string) bool {
	s := newScripts(0, true, 0)
	return func(cmd []string) bool { return len(cmd) > 4 && cmd[3] == key && cmd[1] == s.giveUp.Digest() }
}

// warm makes all instances known to a Locker, and its scripts to them.
func (x *fleet) warm(l *holdfast.Locker) {
	x.t.Helper()
	k := acquire(x.t, l, "warm")
	x.everywhere(k)
	require.NoError(x.t, k.Release())
	x.clean(patience)
}

// theirs puts somebody's lock of "k" on these servers, and nothing on the others.
func (x *fleet) theirs(indexes ...int) {
	for i, s := range x.servers {
		require.NoError(x.t, s.Admin().Del(context.Background(), "k").Err())
		if slices.Contains(indexes, i) {
			require.NoError(x.t, s.Admin().Set(context.Background(), "k", "x/1", 0).Err())
		}
	}
}

// inject puts one rule into force on some proxies.
func inject(proxies []*faultproxy.Proxy, r faultproxy.Rule) (handles []*faultproxy.Handle) {
	for _, p := range proxies {
		handles = append(handles, p.Inject(r))
	}
	return handles
}

func await(t testing.TB, handles []*faultproxy.Handle) {
	t.Helper()
	for _, h := range handles {
		require.NoError(t, h.WaitTimeout(patience))
	}
}

func lift(handles []*faultproxy.Handle) {
	for _, h := range handles {
		h.Remove()
		h.Release()
	}
}

// bubbled returns how many goroutines of the caller's bubble have a text in their stacks.
func bubbled(t *testing.T, text string) (n int) {
	buf := make([]byte, 1<<22)
	stacks := strings.Split(string(buf[:runtime.Stack(buf, true)]), "\n\n") // the caller's first
	bubble := regexp.MustCompile(`synctest bubble \d+\]`).FindString(stacks[0])
	require.NotEmpty(t, bubble)
	for _, stack := range stacks[1:] {
		if strings.Contains(stack, bubble) && strings.Contains(stack, text) {
			n++
		}
	}
	return n
}

// patience is for what must happen, however busy the machine is, and before a lease of 30 s has ended.
const patience = 20 * time.Second

// lasting are options for locks whose keys do not end by themselves within a test, and
// that are renewed often: what is gone was deleted, and what is held is not lost to a busy
// machine. Instances vote at once, which is right where one Locker is alone or none restarts.
func lasting(more ...holdfast.Option) []holdfast.Option {
	return append([]holdfast.Option{
		WithDurableInstances(), holdfast.WithTTL(30 * time.Second), WithNodeTimeout(300 * time.Millisecond),
		holdfast.WithRenewEvery(50 * time.Millisecond),
	}, more...)
}

// fleeting are options for locks that end soon unless they are renewed.
func fleeting(more ...holdfast.Option) []holdfast.Option {
	return append([]holdfast.Option{WithDurableInstances(), holdfast.WithTTL(900 * time.Millisecond)}, more...)
}

// with returns the fleet for a subtest.
func (x *fleet) with(t testing.TB) *fleet {
	y := *x
	y.t = t
	return &y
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

// lefts returns what is left of a key on each server, negative where it is not.
func (x *fleet) lefts(key string) (all []time.Duration) {
	for _, s := range x.servers {
		all = append(all, s.Admin().PTTL(context.Background(), key).Val())
	}
	return all
}

// everywhere waits until all servers have the lock.
func (x *fleet) everywhere(k *holdfast.Lock) {
	x.t.Helper()
	redistest.Eventually(x.t, patience, "all have "+k.Key(), func() bool {
		return len(x.having(k.Key(), k.Owner())) == len(x.servers)
	})
}

// clean waits until no server has a key but those that fencing leaves. All must run.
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
				if key != floorKey && !strings.HasSuffix(key, ":fence") {
					left = append(left, fmt.Sprintf("%d:%s", i, key))
				}
			}
		}
		return len(left) == 0
	})
}

// acquire takes a lock that nobody has.
func acquire(t testing.TB, l *holdfast.Locker, key string, opts ...holdfast.Option) *holdfast.Lock {
	t.Helper()
	ctx := context.WithoutCancel(t.Context())
	k, err := l.Acquire(ctx, key, append([]holdfast.Option{holdfast.WithWait(patience)}, opts...)...)
	require.NoError(t, err)
	return k
}

// renewed waits for n more renewals, seen by the end of validity.
func renewed(t testing.TB, n int, locks ...*holdfast.Lock) {
	t.Helper()
	for _, k := range locks {
		for range n {
			before := k.ValidUntil()
			redistest.Eventually(t, patience, "a renewal of "+k.Key(), func() bool { return k.ValidUntil().After(before.Add(5 * time.Millisecond)) })
		}
		require.NoError(t, k.Err(), k.Key())
	}
}
