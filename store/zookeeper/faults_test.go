package zookeeper_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

// A member that is cut off from the leader answers reads for a while. Those who hold locks through it
// know of their loss before anybody else gets them, whatever their leases.
func TestCutOffMember(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const holders = 20
	members, proxies := zktest.StartBehindProxies(t, 3, 50)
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
	for _, p := range proxies {
		p.Hold(true, true)
	}
	close(cutOff)
	wg.Wait()
	_, _, err := c.Exists("/")
	require.NoError(t, err, "the member that is cut off still answers")
	for _, p := range proxies {
		p.Hold(false, false)
	}
}

// An ensemble that has lost all its data serves those who have known it before: their locks are lost.
func TestLostData(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	m := zktest.Start(t, 1)[0]
	l := locker(t, zktest.Addrs([]*zktest.Member{m}), brief)
	k := acquire(t, l, "k")
	for range 20 {
		_ = acquire(t, l, "other").Release() // so that there are transactions that the servers forget
	}
	m.Kill()
	require.NoError(t, m.Forget())
	require.NoError(t, m.Start())
	require.NoError(t, acquire(t, l, "k").Release())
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
		acquire(t, l, "k")
		cut()
		closed := make(chan struct{})
		go func() { // ends with Close
			defer close(closed)
			_ = l.Close()
		}()
		select {
		case <-closed:
		case <-time.After(patience):
			t.Error("Close waits")
		}
		p.Hold(false, false)
	}
}

// watched is a lock whose holders are compared.
type watched struct {
	mu     sync.Mutex
	holder *holdfast.Lock
	latest fencing.Token
}

// enter is called by each new holder.
func (w *watched) enter(k *holdfast.Lock) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.holder
	if k.Err() != nil {
		return nil // it was lost before it began
	}
	if before != nil && before.Err() == nil {
		return fmt.Errorf("%q and %q have %q", before.Owner(), k.Owner(), k.Key())
	}
	if k.Token() <= w.latest {
		return fmt.Errorf("token %d after %d", k.Token(), w.latest)
	}
	w.holder, w.latest = k, k.Token()
	return nil
}

func (w *watched) leave(k *holdfast.Lock) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.holder == k {
		w.holder = nil
	}
}

// clients of servers, each by proxies of its own, which can be cut off.
const clients = 4

// contest lets many compete for a few locks while trouble goes on: no two have a lock, tokens grow, and in the end
// nothing is in the way.
func contest(t *testing.T, servers []string, root string, length time.Duration, trouble func(proxies []*faultproxy.Stream)) {
	const keys, leastGrants = 6, 50
	var lockers []*holdfast.Locker
	var proxies [clients][]*faultproxy.Stream
	for i := range clients {
		var own []string
		for _, server := range servers {
			p := faultproxy.NewStream(t, server)
			proxies[i], own = append(proxies[i], p), append(own, p.Addr())
		}
		lockers = append(lockers, locker(t, own, zookeeper.WithRoot(root), holdfast.WithFencing(), brief))
	}
	locks := make([]watched, keys)
	var wg sync.WaitGroup
	var got, lost atomic.Int64
	end := time.Now().Add(length)
	goesOn := func() bool { // a busy machine needs longer
		return time.Now().Before(end) || got.Load() < leastGrants && time.Now().Before(end.Add(patience))
	}
	for i := range 3 * clients {
		wg.Go(func() { // ends with the time, or the wait after it
			for goesOn() {
				n := rand.N(keys)
				k, err := lockers[i%clients].Acquire(t.Context(), fmt.Sprint(n), holdfast.WithWait(rand.N(2*ttl)))
				if err != nil {
					continue
				}
				got.Add(1)
				assert.NoError(t, locks[n].enter(k))
				hold := rand.N(50 * time.Millisecond)
				if rand.N(20) == 0 {
					hold = rand.N(2 * ttl)
				}
				select {
				case <-k.Context().Done():
					lost.Add(1)
				case <-time.After(hold):
				}
				locks[n].leave(k)
				_ = k.Release() // which may not get through
			}
		})
	}
	for goesOn() {
		trouble(proxies[rand.N(clients)])
	}
	wg.Wait()
	t.Logf("%d grants, %d losses", got.Load(), lost.Load())
	require.Positive(t, got.Load())
	c := client(t, servers)
	for i := range keys {
		require.NoError(t, acquire(t, lockers[0], fmt.Sprint(i)).Release())
		redistest.Eventually(t, patience, "nothing is left", func() bool { return len(nodes(t, c, fmt.Sprint(root, "/", i))) == 0 })
	}
}

// cutOff cuts a client off for some time below most, one way or both, and breaks some of its connections.
func cutOff(proxies []*faultproxy.Stream, most time.Duration) {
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
	contest(t, servers, root, ttl, func(proxies []*faultproxy.Stream) {
		time.Sleep(rand.N(ttl / 10))
		cutOff(proxies, ttl/4)
	})
}

// Servers die, stand still and come back, clients are cut off, all at random.
func TestRandomFaults(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	members := zktest.Start(t, 3)
	contest(t, zktest.Addrs(members), "/faults", 8*time.Second, func(proxies []*faultproxy.Stream) {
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
