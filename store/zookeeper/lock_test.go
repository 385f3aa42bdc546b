package zookeeper_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/redlock"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

// What one server can show. Each test has a root of its own.
func TestOneServer(t *testing.T) {
	t.Parallel()
	servers := server(t)
	for name, test := range map[string]func(t *testing.T, servers []string, root string){
		"cycle": testCycle, "names": testNames, "lease": testLease, "restart of the session": testExpired,
		"lost replies": testLostReplies, "rights": testRights, "TLS": testTLS, "close": testClose, "death": testDeath, "pause": testPause,
		"broken": testBroken, "renewal apart": testRenewalApart, "settings": testSettings, "random cuts": testRandomCuts,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, servers, "/"+rand.Text())
		})
	}
}

// A lock excludes others, tokens grow, and nothing is left behind.
func testCycle(t *testing.T, servers []string, root string) {
	a := locker(t, servers, zookeeper.WithRoot(root), holdfast.WithHolder("a"), holdfast.WithFencing())
	b := locker(t, servers, zookeeper.WithRoot(root))
	last := int64(0)
	for range 5 {
		k := storetest.Acquire(t, a, "k")
		require.Greater(t, int64(k.Token()), last)
		last = int64(k.Token())
		require.Equal(t, "a", storetest.RequireHeld(t, b, "k"))
		require.NoError(t, k.Release())
		require.ErrorIs(t, k.Release(), holdfast.ErrNotHeld)
		k = storetest.Acquire(t, b, "k")
		require.NoError(t, k.Release())
	}
	c := client(t, servers)
	require.Empty(t, nodes(t, c, root+"/k"))
	redistest.Eventually(t, patience, "the names are gone", func() bool { return len(nodes(t, c, root)) == 0 })
}

// Any name will do, and no two are the same lock.
func testNames(t *testing.T, servers []string, root string) {
	l := locker(t, servers, zookeeper.WithRoot(root), holdfast.WithHolder("Zoë, 50%"))
	long := strings.Repeat("x", 60000)
	for _, name := range []string{
		"a", "a/b", "a//b", "/", "a/", ".", "..", "%2E", "%", "\x00", "\xff\xfe", "\ue000", "ü", "u\u0308", " ", "zookeeper", "~", ";", ",",
		long, long + "x", long[:59999] + "y",
	} {
		k, err := l.TryAcquire(t.Context(), name)
		require.NoError(t, err, "%.20q", name)
		require.Equal(t, "Zoë, 50%", storetest.RequireHeld(t, l, name))
		t.Cleanup(func() { _ = k.Release() })
	}
}

// The lease of a lock ends also where its holder's process lives on, and is renewed while it is held.
func testLease(t *testing.T, servers []string, root string) {
	lease := holdfast.WithTTL(3 * ttl)
	a, b := locker(t, servers, zookeeper.WithRoot(root), lease), locker(t, servers, zookeeper.WithRoot(root))
	renewed, fixed := storetest.Acquire(t, a, "renewed", holdfast.WithRenewEvery(ttl/10)), storetest.Acquire(t, a, "fixed", holdfast.WithoutRenewal())
	second := storetest.Acquire(t, b, "fixed")
	require.ErrorIs(t, fixed.Err(), holdfast.ErrLost)
	redistest.Eventually(t, patience, "an answer", func() bool { return errors.Is(fixed.Release(), holdfast.ErrNotHeld) })
	require.NoError(t, second.Release())
	storetest.RequireHeld(t, b, "renewed")
	require.NoError(t, renewed.Release())
}

// A client that was cut off for longer than its session lives holds nothing when it is back, and
// can take locks again.
func testExpired(t *testing.T, servers []string, root string) {
	p := faultproxy.NewStream(t, servers[0])
	a, b := locker(t, []string{p.Addr()}, zookeeper.WithRoot(root), brief), locker(t, servers, zookeeper.WithRoot(root))
	k := storetest.Acquire(t, a, "k")
	p.Hold(true, true)
	second := storetest.Acquire(t, b, "k")
	require.ErrorIs(t, k.Err(), holdfast.ErrLost)
	p.Hold(false, false)
	redistest.Eventually(t, patience, "it is told that another has the lock", func() bool {
		_, err := a.TryAcquire(t.Context(), "k")
		return errors.Is(err, holdfast.ErrNotAcquired)
	})
	redistest.Eventually(t, patience, "Release is answered", func() bool { return errors.Is(k.Release(), holdfast.ErrNotHeld) })
	require.NoError(t, second.Release())
	awaitCycle(t, a, "k")
}

// A node that was made by a request whose answer was lost is found again, and not left behind.
func testLostReplies(t *testing.T, servers []string, root string) {
	const create = 1 // the kind of request
	p := faultproxy.NewStream(t, servers[0])
	l := locker(t, []string{p.Addr()}, zookeeper.WithRoot(root))
	c := client(t, servers)
	k := storetest.Acquire(t, l, "k")
	_, err := c.Create(root+"/k/keep", nil, 0, zk.WorldACL(zk.PermAll)) // or the next create might find no node above
	require.NoError(t, err)
	require.NoError(t, k.Release())
	free := func() bool { return len(nodes(t, c, root+"/k")) == 1 }
	for range 5 {
		p.HoldRepliesTo(asks(create))
		got := storetest.StartWaiter(t, l, "k")
		redistest.Eventually(t, patience, "the node is there", func() bool { return !free() }) // and maybe one of before
		p.CutAll()                                                                             // before they go on, or the answer may yet come
		p.Hold(false, false)
		require.NoError(t, <-got)
		redistest.Eventually(t, patience, "nothing is left", free)

		p.HoldRepliesTo(asks(create))
		// A create that reached the proxy after the cut would hold back the replies on the next connection.
		redistest.Eventually(t, patience, "the node of a failed attempt is there", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			_, err := l.TryAcquire(ctx, "k")
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			return !free()
		})
		p.CutAll()
		p.Hold(false, false)
		redistest.Eventually(t, patience, "nothing is left", free)
	}
}

// A client without rights is refused at once.
func testRights(t *testing.T, servers []string, root string) {
	a := locker(t, servers, zookeeper.WithRoot(root), zookeeper.WithAuth("digest", "a:secret"))
	b := locker(t, servers, zookeeper.WithRoot(root), zookeeper.WithAuth("digest", "b:secret"))
	k := storetest.Acquire(t, a, "k")
	_, err := b.Acquire(t.Context(), "k")
	require.ErrorIs(t, err, holdfast.ErrUnavailable)
	require.ErrorIs(t, err, zk.ErrNoAuth)
	require.NoError(t, k.Release())
	_, err = locker(t, servers, zookeeper.WithRoot(root+"2"), zookeeper.WithAuth("nosuch", "x")).Acquire(t.Context(), "k")
	require.ErrorIs(t, err, zk.ErrAuthFailed)
	_, err = locker(t, servers, zookeeper.WithRoot(root+"2"), zookeeper.WithACL(zk.ACL{Perms: zk.PermAll, Scheme: "nosuch"})).Acquire(t.Context(), "k")
	require.ErrorIs(t, err, zk.ErrInvalidACL)
}

// An ensemble that requires authentication refuses others at once, and one whose quota is used up says so.
func TestEnforcedAuthAndQuota(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	servers := zktest.Addrs(zktest.Start(t, 1, "enforce.auth.enabled=true", "enforce.auth.schemes=digest", "enforceQuota=true"))
	_, err := locker(t, servers).Acquire(t.Context(), "k")
	require.ErrorIs(t, err, holdfast.ErrUnavailable)
	require.ErrorContains(t, err, "WithAuth")

	l, c := locker(t, servers, zookeeper.WithAuth("digest", "a:secret")), client(t, servers)
	require.NoError(t, storetest.Acquire(t, l, "k").Release())
	require.NoError(t, c.AddAuth("digest", []byte("a:secret")))
	for _, path := range []string{"", "/zookeeper_limits", "/zookeeper_stats"} {
		_, err := c.Create("/zookeeper/quota/holdfast"+path, []byte("count=1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"), 0, zk.WorldACL(zk.PermAll))
		require.NoError(t, err)
	}
	_, err = l.TryAcquire(t.Context(), "another")
	require.ErrorIs(t, err, holdfast.ErrUnavailable)
	require.ErrorContains(t, err, "quota")
}

// By TLS the server must prove its name.
func testTLS(t *testing.T, servers []string, root string) {
	web := httptest.NewTLSServer(nil) // for its certificate
	defer web.Close()
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: web.TLS.Certificates})
	require.NoError(t, err)
	p := faultproxy.NewStreamAt(t, listener, servers[0])
	roots := x509.NewCertPool()
	roots.AddCert(web.Certificate())
	l := locker(t, []string{p.Addr()}, zookeeper.WithRoot(root), zookeeper.WithTLS(&tls.Config{RootCAs: roots}))
	require.NoError(t, storetest.Acquire(t, l, "k").Release())
	l = locker(t, []string{p.Addr()}, zookeeper.WithTLS(&tls.Config{}))
	redistest.Eventually(t, patience, "the certificate is refused", func() bool { // in time, which a busy machine may not make
		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		return strings.Contains(err.Error(), "x509")
	})
}

// Close deletes the node of a lock without a margin, and leaves that of a holder that has not released.
func testClose(t *testing.T, servers []string, root string) {
	l := locker(t, servers, zookeeper.WithRoot(root))
	c := client(t, servers)
	k, err := l.Acquire(t.Context(), "cleaning", holdfast.WithMargin(8*time.Second))
	require.NoError(t, err)
	held := storetest.Acquire(t, l, "held", holdfast.WithMargin(0))
	require.ErrorContains(t, l.Close(), "cleaning")
	require.ErrorIs(t, held.Err(), holdfast.ErrClosed)
	require.Empty(t, nodes(t, c, root+"/held"))
	require.Len(t, nodes(t, c, root+"/cleaning"), 1)
	require.NoError(t, k.Release())
	require.Empty(t, nodes(t, c, root+"/cleaning"))
	_, err = l.Acquire(t.Context(), "k")
	require.ErrorIs(t, err, holdfast.ErrClosed)
}

// holdChild takes a lock and keeps it. For each line that it reads it tells whether it has the lock.
func holdChild() {
	l, err := zookeeper.New([]string{os.Getenv("SERVER")}, zookeeper.WithTick(zktest.Tick), holdfast.WithTTL(3*ttl), zookeeper.WithRoot(os.Getenv("ROOT")), storetest.Quiet)
	var k *holdfast.Lock
	if err == nil {
		k, err = l.Acquire(context.Background(), "k")
	}
	fmt.Println(err == nil)
	for s := bufio.NewScanner(os.Stdin); s.Scan(); {
		fmt.Println(k.Err() == nil)
	}
}

// A process that was stopped while another got its lock knows it with its first look.
func testPause(t *testing.T, servers []string, root string) {
	redistest.Long(t)
	child := redistest.Child(t, "hold", "SERVER="+servers[0], "ROOT="+root)
	require.Equal(t, "true", child.ReadLine(patience))
	_, _ = fmt.Fprintln(child.Stdin)
	require.Equal(t, "true", child.ReadLine(patience))
	child.Stop()
	k := storetest.Acquire(t, locker(t, servers, zookeeper.WithRoot(root)), "k")
	_, _ = fmt.Fprintln(child.Stdin)
	child.Cont()
	require.Equal(t, "false", child.ReadLine(patience))
	require.NoError(t, k.Release())
}

// The lock of a process that has died is free when its session has ended.
func testDeath(t *testing.T, servers []string, root string) {
	redistest.Long(t)
	child := redistest.Child(t, "hold", "SERVER="+servers[0], "ROOT="+root)
	require.Equal(t, "true", child.ReadLine(patience))
	l := locker(t, servers, zookeeper.WithRoot(root))
	storetest.RequireHeld(t, l, "k")
	child.Kill()
	require.NoError(t, storetest.Acquire(t, l, "k").Release())
}

// A node that an operator has deleted is a lost lock, and no other one is.
func testBroken(t *testing.T, servers []string, root string) {
	l := locker(t, servers, zookeeper.WithRoot(root), holdfast.WithRenewEvery(ttl/10))
	k, other := storetest.Acquire(t, l, "k"), storetest.Acquire(t, l, "other")
	c := client(t, servers)
	names := nodes(t, c, root+"/k")
	require.Len(t, names, 1)
	require.NoError(t, c.Delete(root+"/k/"+names[0], -1))
	require.Equal(t, holdfast.LostGone, storetest.AwaitLoss(t, k).Reason)
	require.NoError(t, other.Err())
	require.NoError(t, other.Release())
}

// A lock that cannot be renewed costs none of those that are renewed with it: whether its node is gone, an
// operator has taken the rights to it, or the session is too short for its lease.
func testRenewalApart(t *testing.T, servers []string, root string) {
	l, c := locker(t, servers, zookeeper.WithRoot(root)), client(t, servers)
	var leases []holdfast.Lease
	for _, key := range []string{"a", "refused", "b", "gone", "c", "long", "d"} {
		k := storetest.Acquire(t, l, key)
		leases = append(leases, holdfast.Lease{Key: key, Owner: k.Owner(), TTL: 10 * ttl})
	}
	leases[5].TTL = time.Hour
	node := func(key string) string { return root + "/" + key + "/" + nodes(t, c, root+"/"+key)[0] }
	_, err := c.SetACL(node("refused"), zk.DigestACL(zk.PermAll, "operator", "secret"), -1)
	require.NoError(t, err)
	require.NoError(t, c.Delete(node("gone"), -1))
	want := map[string]error{"refused": zk.ErrNoAuth, "gone": holdfast.ErrLost, "long": holdfast.ErrInvalid}
	for i, err := range l.Store().Renew(t.Context(), leases) {
		require.ErrorIs(t, err, want[leases[i].Key], leases[i].Key)
	}
}

// What an ensemble cannot keep is refused, in words that name it.
func testSettings(t *testing.T, servers []string, root string) {
	l := locker(t, servers, zookeeper.WithRoot(root))
	for want, o := range map[string]holdfast.Option{
		"WithReplicas": holdfast.WithReplicas(1, time.Second), "WithMinHold": holdfast.WithMinHold(time.Second), "1m0s": holdfast.WithTTL(time.Minute),
	} {
		_, err := l.TryAcquire(t.Context(), "k", o)
		require.ErrorIs(t, err, holdfast.ErrInvalid)
		require.ErrorContains(t, err, want)
	}
	_, err := locker(t, servers, zookeeper.WithRoot(root), holdfast.WithTTL(time.Hour)).TryAcquire(t.Context(), "k")
	require.ErrorIs(t, err, holdfast.ErrInvalid)
	require.ErrorContains(t, err, "1h0m0s")
	require.ErrorContains(t, err, "a session timeout of 1m0s", "the longest that the server grants")
	for _, o := range []holdfast.Option{zookeeper.WithTick(0), zookeeper.WithTick(2000), zookeeper.WithLongestTTL(1), zookeeper.WithTLS(nil), holdfast.StoreOption(1)} {
		_, err := zookeeper.New(servers, o)
		require.ErrorIs(t, err, holdfast.ErrInvalid)
	}
	_, err = zookeeper.New(nil)
	require.ErrorIs(t, err, holdfast.ErrInvalid)
}

func TestOptionOfAnotherStoreIsNamed(t *testing.T) {
	_, err := zookeeper.New([]string{"127.0.0.1:1"}, redlock.WithDurableInstances())
	require.ErrorContains(t, err, "redlock.WithDurableInstances is an option of another store")

	for name, option := range map[string]holdfast.Option{
		"WithRoot": zookeeper.WithRoot("/a"), "WithLongestTTL": zookeeper.WithLongestTTL(time.Minute), "WithTick": zookeeper.WithTick(time.Second),
		"WithAuth": zookeeper.WithAuth("digest", "user:password"), "WithACL": zookeeper.WithACL(), "WithTLS": zookeeper.WithTLS(&tls.Config{}),
	} {
		_, err := redlock.New(nil, option)
		require.EqualError(t, err, "redlock: zookeeper."+name+" is an option of another store; remove it: holdfast: invalid argument")
	}
}
