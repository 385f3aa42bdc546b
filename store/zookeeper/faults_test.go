package zookeeper_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

// A member that is cut off from the leader answers reads for a while. Those who hold locks through it
// know of their loss before anybody else gets them, whatever their leases.
func TestCutOffMember(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const holders = 20
	members, proxies := zktest.StartBehindProxies(t, 3, int(patience/zktest.Tick))
	c := client(t, zktest.Addrs(members[:1]))
	others := locker(t, zktest.Addrs(members[1:]))
	var wg, ready sync.WaitGroup
	cutOff := make(chan struct{})
	ready.Add(holders)
	for i := range holders {
		l := locker(t, zktest.Addrs(members[:1]), holdfast.WithTTL(time.Duration(500+100*i)*time.Millisecond))
		wg.Go(func() { // ends when another has the lock
			time.Sleep(rand.N(time.Second))
			key := fmt.Sprint("k", i)
			first, err := l.Acquire(t.Context(), key)
			ready.Done()
			<-cutOff
			second, err2 := others.Acquire(t.Context(), key, holdfast.WithWait(patience))
			if err != nil || err2 != nil || first.Err() == nil {
				t.Errorf("%v, %v; the first holder is told: %v", err, err2, first.Err())
			}
			_ = second.Release()
		})
	}
	ready.Wait()
	operator := locker(t, zktest.Addrs(members[:1]))
	awaitCycle(t, operator, "connected")
	heal := storetest.Network(proxies).Hang(t)
	close(cutOff)
	_, listErr := storetest.Listed(t.Context(), operator, "*")
	wg.Wait()
	require.ErrorIs(t, listErr, holdfast.ErrUnavailable)
	_, _, err := c.Exists("/")
	require.NoError(t, err, "the member that is cut off still answers")
	heal()
}

// An ensemble that has lost all its data serves those who have known it before: their locks are lost.
func TestLostData(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	m := zktest.Start(t, 1)[0]
	l := locker(t, []string{m.Addr()}, brief)
	k := storetest.Acquire(t, l, "k")
	for range 20 {
		_ = storetest.Acquire(t, l, "other").Release() // so that there are transactions that the servers forget
	}
	m.Kill()
	require.NoError(t, m.Forget())
	require.NoError(t, m.Start())
	awaitCycle(t, l, "k")
	require.ErrorIs(t, k.Err(), holdfast.ErrLost)
}

// Where no server is, the error says why.
func TestNoServer(t *testing.T) {
	t.Parallel()
	address := func() string { return fmt.Sprint("127.0.0.1:", redistest.FreePort(t)) }
	l := locker(t, []string{address(), address()}, brief)
	redistest.Eventually(t, patience, "the reason is told", func() bool { // in time, which a busy machine may not make
		_, err := l.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		return errors.Is(err, syscall.ECONNREFUSED)
	})
}

// Close does not wait until servers answer.
func TestCloseCutOff(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	p := faultproxy.NewStream(t, server(t)[0])
	for _, cut := range []func(){func() { p.Hold(true, true) }, p.CutAll} {
		l := locker(t, []string{p.Addr()}, zookeeper.WithRoot("/close"), brief)
		storetest.Acquire(t, l, "k")
		cut()
		closed := make(chan error, 1)
		go func() { closed <- l.Close() }() // ends with Close
		redistest.Eventually(t, patience, "Close returns", func() bool { return len(closed) > 0 })
		p.Hold(false, false)
	}
}

// contest runs a storetest.Contest of clients that have a network each. In the end nothing is left.
func contest(t *testing.T, servers []string, root string, length time.Duration, fault func(storetest.Network)) {
	keys := []string{"0", "1", "2", "3", "4", "5"}
	var lockers []*holdfast.Locker
	var networks [4]storetest.Network
	for i := range networks {
		networks[i] = storetest.NewNetwork(t, servers...)
		lockers = append(lockers, locker(t, networks[i].Addrs(), zookeeper.WithRoot(root), holdfast.WithFencing(), brief))
	}
	storetest.Contest{
		Lockers: lockers, Workers: 3, Keys: keys, MaxWait: 2 * ttl, Length: length, MinGrants: 50,
		Work:  randomWork,
		Fault: func() { fault(networks[rand.N(len(networks))]) },
	}.Run(t)
	c := client(t, servers)
	for _, key := range keys {
		awaitCycle(t, lockers[0], key)
		redistest.Eventually(t, patience, "nothing is left", func() bool { return len(nodes(t, c, root+"/"+key)) == 0 })
	}
}

// randomWork holds a lock briefly, and sometimes for longer than its lease.
func randomWork(k *holdfast.Lock) {
	hold := rand.N(50 * time.Millisecond)
	if rand.N(20) == 0 {
		hold = rand.N(2 * ttl)
	}
	select {
	case <-k.Context().Done():
	case <-time.After(hold):
	}
}

// cutOff cuts a client off for some time below most, one way or both, and breaks some of its connections.
func cutOff(proxies storetest.Network, most time.Duration) {
	for _, p := range proxies {
		p.Hold(rand.N(2) == 0, rand.N(2) == 0)
	}
	time.Sleep(rand.N(most))
	for _, p := range proxies {
		if rand.N(2) == 0 {
			p.CutAll()
		}
		p.Hold(false, false)
	}
}

// Clients are cut off, again and again.
func testRandomCuts(t *testing.T, servers []string, root string) {
	contest(t, servers, root, ttl, func(proxies storetest.Network) {
		time.Sleep(rand.N(ttl / 10))
		cutOff(proxies, ttl/4)
	})
}

// Servers die, stand still and come back, clients are cut off, all at random.
func TestRandomFaults(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	members := zktest.Start(t, 3)
	contest(t, zktest.Addrs(members), "/faults", 8*time.Second, func(proxies storetest.Network) {
		time.Sleep(rand.N(500 * time.Millisecond))
		m := members[rand.N(len(members))]
		switch rand.N(5) {
		case 0:
			m.Kill()
			time.Sleep(rand.N(time.Second))
			require.NoError(t, m.Start())
		case 1: // the others may have another leader by then
			require.NoError(t, m.Stop())
			time.Sleep(rand.N(2 * zktest.Silence))
			require.NoError(t, m.Cont())
		default:
			cutOff(proxies, 2*ttl)
		}
	})
}
