package redlock

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
)

// nowhere returns a client that reaches nothing, closed at the end of the test.
func nowhere(t testing.TB) *redis.Client {
	return memredis.Client(t, faultproxy.NewMemory(), "127.0.0.1:1", func(o *redis.Options) { o.DialerRetries, o.MaxRetries = 1, -1 })
}

// wrapper is a type that embeds a client.
type wrapper struct {
	*redis.Client
	labels any
}

// opaque is a client of which nothing is known.
type opaque struct{ redis.UniversalClient }

// Clients that are missing, the same, or not known to lead to one server are
// refused, and the error names the first of them.
func TestRefusedClients(t *testing.T) {
	a, b := nowhere(t), nowhere(t)
	cluster := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{"127.0.0.1:1"}, Dialer: a.Options().Dialer})
	ring := redis.NewRing(&redis.RingOptions{Addrs: map[string]string{"a": "127.0.0.1:1"}, Dialer: a.Options().Dialer})
	sentinel := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "m", SentinelAddrs: []string{"127.0.0.1:1"}, Dialer: a.Options().Dialer})
	t.Cleanup(func() { _ = errors.Join(cluster.Close(), ring.Close(), sentinel.Close()) })
	for text, clients := range map[string][]redis.UniversalClient{
		"no clients":                   nil,
		"client 1: nil":                {a, nil, b},
		"client 2: nil":                {a, b, (*redis.Client)(nil)},
		"client 2: ":                   {a, b, wrapper{}},
		"client 0: nil":                {(*redis.ClusterClient)(nil), a, b},
		"client 1: nil:":               {a, (*wrapper)(nil), b},
		"clients 0 and 2 are the same": {a, b, a},
		"clients 1 and 2 are the same": {a, wrapper{Client: b}, wrapper{Client: b}},
		"client 1: a Cluster cannot be one server":             {a, cluster, b},
		"client 0: a Ring cannot be one server":                {ring, a, b},
		"client 2: a Sentinel set cannot be one server":        {a, b, sentinel},
		"client 1: a Sentinel set cannot be one server":        {a, wrapper{Client: sentinel}, b},
		"client 1: a redlock.opaque may reach several servers": {a, opaque{cluster}},
	} {
		require.NotPanics(t, func() {
			l, err := New(clients, quiet)
			require.Nil(t, l, text)
			require.ErrorIs(t, err, holdfast.ErrInvalid, text)
			require.ErrorContains(t, err, "redlock: "+text)
		}, text)
	}
}

// Types that embed a client are accepted, whatever else is in them, and asked as they are.
func TestWrappedClients(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		c := []*redis.Client{x.servers[0].Client(), x.servers[1].Client(), x.servers[2].Client()}
		for _, clients := range [][]redis.UniversalClient{
			{wrapper{Client: c[0]}, &wrapper{Client: c[1]}, c[2]},
			{wrapper{c[0], []int{1}}, wrapper{c[1], []int{1}}, wrapper{c[2], []int{1}}}, // not comparable
		} {
			l := lockerOn(t, clients, lasting()...)
			require.NoError(t, acquire(t, l, "k").Release())
			require.NoError(t, l.Close())
		}
		odd := wrapper{c[0], []int{1}}
		require.NotPanics(t, func() { _, _ = New([]redis.UniversalClient{odd, odd, wrapper{Client: c[1]}}, quiet) })
	})
}

// One of three that fails from the beginning, in whatever way, is not noticed, and
// the clients' own limits of seconds do not count.
func TestMinorityBrokenFromTheStart(t *testing.T) {
	broken := map[string]func(p *faultproxy.Proxy){"refused": (*faultproxy.Proxy).Down, "hanging": (*faultproxy.Proxy).Hang}
	for _, text := range []string{"OOM full", "LOADING Redis is loading", "NOPERM no permissions", "ERR unknown command"} {
		broken[text] = func(p *faultproxy.Proxy) { p.Inject(faultproxy.Rule{Do: faultproxy.Refuse(text)}) }
	}
	for name, fault := range broken {
		for i := range 3 {
			virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
				fault(x.proxies[i])
				start := time.Now()
				x.live(x.clients(), lasting())
				require.Less(t, time.Since(start), time.Second)
			})
		}
	}
}

// The same with what only real connections show.
func TestUnusableClient(t *testing.T) {
	t.Parallel()
	x := startFleet(t, 3, 0)
	for i, change := range []func(o *redis.Options){
		func(o *redis.Options) { o.Addr = "unknown..invalid:6379" },
		func(o *redis.Options) { o.Username, o.Password = "nobody", "wrong" },
		func(o *redis.Options) {
			o.TLSConfig, o.DialTimeout = &tls.Config{InsecureSkipVerify: true}, time.Second/5
		},
	} {
		clients := x.clients()
		clients[i] = x.servers[i].Client(change)
		x.live(clients, lasting(WithNodeTimeout(5*time.Second)))
	}
}

// live takes a lock through its whole life.
func (x *fleet) live(clients []redis.UniversalClient, opts []holdfast.Option) {
	x.t.Helper()
	l := lockerOn(x.t, clients, opts...)
	k := acquire(x.t, l, "k")
	require.NoError(x.t, k.Extend(x.t.Context(), 20*time.Second))
	renewed(x.t, 1, k)
	require.NoError(x.t, k.Release())
	require.NoError(x.t, l.Close())
	x.clean(patience)
}

// The other errors: what they say and what they match.
func TestErrorValues(t *testing.T) {
	node := NodeError{2, "c:6379", errDown}
	require.EqualError(t, node, "c:6379: connection refused")
	require.ErrorIs(t, node, errDown)
	q := &QuorumError{op: "release", Votes: 1, Needed: 2, Nodes: []NodeError{node}}
	require.EqualError(t, q, "redlock: release: c:6379: connection refused; 1 of the 2 votes needed")
	require.ErrorAs(t, fmt.Errorf("outside: %w", q), &node)
	require.Equal(t, node, *as[*NodeError](t, q))
	require.EqualError(t, &YoungError{Left: 1499600 * time.Microsecond}, "has not been up for long enough to vote, for another 1.5s")
	same := error(&SameServerError{Addrs: [2]string{"a:1", "b:2"}})
	require.EqualError(t, same, "redlock: the clients of a:1 and b:2 reach the same server")
	require.ErrorIs(t, same, holdfast.ErrInvalid)
	late := noAnswer(100 * time.Millisecond)
	require.EqualError(t, late, "no answer within 100ms")
	require.NotErrorIs(t, late, context.DeadlineExceeded)
}

// An even number of instances is logged by New, once, and by nothing else.
func TestEvenNumberIsLogged(t *testing.T) {
	for n := 1; n <= 6; n++ {
		var clients []redis.UniversalClient
		for range n {
			clients = append(clients, nowhere(t))
		}
		var log bytes.Buffer // guarded by its handler
		l := lockerOn(t, clients, holdfast.WithLogger(slog.New(slog.NewTextHandler(&log, nil))), WithNodeTimeout(10*time.Millisecond))
		for range 2 {
			require.ErrorIs(t, tryErr(t, l, "k"), holdfast.ErrUnavailable)
		}
		require.NoError(t, l.Close())
		if n%2 == 0 {
			require.Contains(t, log.String(), fmt.Sprintf("below it; use an odd number\" instances=%d needed=%d\n", n, n/2+1))
		}
		require.Equal(t, 1-n%2, strings.Count(log.String(), "below it; use an odd number"))
	}
}

// Options that make no sense are refused where they are given, and those of a majority in
// other places, as those of others here.
func TestRefusedOptions(t *testing.T) {
	clients := []redis.UniversalClient{nowhere(t), nowhere(t), nowhere(t)}
	ttl := holdfast.WithTTL(time.Second)
	for _, opts := range [][]holdfast.Option{
		{WithNodeTimeout(0)}, {WithNodeTimeout(50)}, {WithNodeTimeout(-1)}, {WithNodeTimeout(-1 << 63)}, {ttl, WithNodeTimeout(time.Second)},
		{WithNodeTimeout(time.Second), ttl}, {ttl, WithNodeTimeout(time.Minute)}, {WithNodeTimeout(holdfast.Unlimited)},
		{ttl, WithLongestTTL(time.Second - 1)}, {WithLongestTTL(0)}, {WithLongestTTL(-time.Hour)},
		{WithLongestTTL(time.Minute), holdfast.WithTTL(time.Minute + 1)}, {holdfast.WithTTL(0)}, {nil},
		{ttl, WithNodeTimeout(time.Second / 2), WithNodeTimeout(time.Second)}, {holdfast.StoreOption("another's")}, {holdfast.StoreOption(nil)},
		// A longest TTL without end would make every instance old enough, by an overflow.
		{WithLongestTTL(holdfast.Unlimited)}, {WithLongestTTL(maxLongestTTL + 1)}, {WithLongestTTL(1 << 62)},
	} {
		l, err := New(clients, append([]holdfast.Option{quiet}, opts...)...)
		require.Nil(t, l)
		require.ErrorIs(t, err, holdfast.ErrInvalid)
	}
	for _, opts := range [][]holdfast.Option{
		{ttl, WithNodeTimeout(time.Second - 1)}, {ttl, WithNodeTimeout(time.Millisecond)}, {ttl, WithLongestTTL(time.Second)},
		{ttl, WithNodeTimeout(time.Minute), WithNodeTimeout(time.Second / 2)}, {holdfast.WithReplicas(0, 0)},
	} {
		require.NoError(t, lockerOn(t, clients, opts...).Close())
	}
	for _, own := range []holdfast.Option{WithNodeTimeout(time.Second), WithLongestTTL(time.Hour), WithDurableInstances()} {
		_, err := holdfast.New(nowhere(t), own)
		require.ErrorIs(t, err, holdfast.ErrInvalid)
		one, err := holdfast.New(nowhere(t), quiet)
		require.NoError(t, err)
		for _, l := range []*holdfast.Locker{one, lockerOn(t, clients, own)} {
			require.ErrorIs(t, tryErr(t, l, "k", own), holdfast.ErrInvalid, "constructors only")
			require.NoError(t, l.Close())
		}
	}
}

// WithReplicas is refused wherever it is given, and a TTL above the longest in Acquire and
// Extend; so is a MinHold, which restarts would forget. Nothing is sent, and what is held is
// held on.
func TestRefusedCalls(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		replicas, longest := holdfast.WithReplicas(1, 50*time.Millisecond), 40*time.Second
		l, forgets := x.locker(lasting(WithLongestTTL(longest))...), x.locker(WithLongestTTL(longest))
		x.locker(lasting(holdfast.WithMinHold(longest + 1))...) // its servers forget nothing
		for _, o := range []holdfast.Option{replicas, holdfast.WithMinHold(longest + 1)} {
			_, err := New(x.clients(), WithLongestTTL(longest), o, quiet)
			require.ErrorIs(t, err, holdfast.ErrInvalid)
		}
		k := x.hold(l, "k", holdfast.WithoutRenewal(), holdfast.WithTTL(longest))
		x.proxies.resetLog()
		for _, err := range []error{
			tryErr(t, l, "other", replicas),
			acquireErr(t, l, "k", replicas),
			acquireErr(t, forgets, "other", holdfast.WithMinHold(longest+1)),
			acquireErr(t, l, "other", holdfast.WithTTL(longest+1)),
			tryErr(t, l, floorKey), // the floor under all counters is no lock
			k.Extend(t.Context(), longest+1),
			k.Extend(t.Context(), 5),
		} {
			require.ErrorIs(t, err, holdfast.ErrInvalid)
			require.NotErrorIs(t, err, holdfast.ErrUnavailable)
		}
		require.Zero(t, x.proxies.maxCount(faultproxy.Any()))
		require.NoError(t, k.Extend(t.Context(), longest))
		require.NoError(t, k.Release())
		x.clean(patience)
	})
}

// WithMaxWaiters counts the waiters of one Locker, not those of others: one too many is
// refused at once, and the waiters get the lock.
func TestMaxWaiters(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l, other := x.locker(lasting(holdfast.WithMaxWaiters(2))...), x.locker(lasting(holdfast.WithMaxWaiters(1))...)
		k := acquire(t, l, "k")
		wait, waitOther := takeTurns(t, 2, l, "k", holdfast.WithMaxWaiters(9)), takeTurns(t, 1, other, "k", holdfast.WithMaxWaiters(9))
		time.Sleep(time.Second) // virtual time: they all wait now
		for _, l := range []*holdfast.Locker{l, other} {
			err := acquireErr(t, l, "k", holdfast.WithWait(50*time.Millisecond))
			require.ErrorIs(t, err, holdfast.ErrNotAcquired)
			require.True(t, as[*holdfast.HeldError](t, err).Full)
		}
		require.ErrorIs(t, acquireErr(t, l, "k"), holdfast.ErrNotAcquired) // without a limit of its own
		require.NoError(t, k.Release())
		wait()
		waitOther()
		x.clean(patience)
	})
}

// Any key is fine that is not empty or too long, whatever is in it, also with a prefix;
// but with fencing its braces must leave room for a companion.
func TestOddKeys(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		keys := []string{
			":", "::", "{", "{}", "}", "a}b", "{a}", "a{b}c", "{}a{b}", "%s", " ", "\n", "\r\n", "\x00", "\xff\xfe", "\U0001f512",
			"*", "a/b/1", "k:fence", "{k}:fence", strings.Repeat("x", 64<<10-5), strings.Repeat("\x00{", 1000),
		}
		for _, prefix := range []string{"", "p:{\x00"} {
			plain := x.locker(lasting(holdfast.WithPrefix(prefix))...)
			fenced := x.locker(lasting(holdfast.WithPrefix(prefix), holdfast.WithFencing())...)
			for i, key := range keys {
				for _, l := range []*holdfast.Locker{plain, fenced} {
					_, room := keyspace.Companion(prefix+key, "fence")
					if l == fenced && !room {
						require.ErrorIs(t, acquireErr(t, l, key), holdfast.ErrInvalid, "%d: %.10q", i, key)
						continue
					}
					roundTrip(t, x, l, key, prefix+key)
				}
			}
			for _, key := range []string{"", strings.Repeat("x", 64<<10+1-len(prefix))} {
				require.ErrorIs(t, tryErr(t, plain, key), holdfast.ErrInvalid)
			}
		}
		x.clean(patience)
	})
}

// roundTrip takes a key's lock through its whole life.
func roundTrip(t *testing.T, x *fleet, l *holdfast.Locker, key, full string) {
	k := acquire(t, l, key)
	require.Equal(t, key, k.Key())
	x.awaitCopies(full, k.Owner(), 3)
	held := as[*holdfast.HeldError](t, tryErr(t, l, key))
	require.Equal(t, key, held.Key)
	require.NoError(t, k.Extend(t.Context(), 20*time.Second))
	handOver(t, k, startWaiter(t, l, key))
}
