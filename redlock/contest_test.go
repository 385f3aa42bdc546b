package redlock

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// A job that runs once a tick on many hosts, each of which makes one attempt at the same moment: one of
// them runs it, whether or not a minority of the instances is down.
func TestOneOfManyAttempts(t *testing.T) {
	for _, c := range []struct{ instances, down, hosts int }{{3, 0, 2}, {3, 1, 5}, {4, 1, 2}, {5, 0, 5}, {5, 2, 3}} {
		synctest.Test(t, func(t *testing.T) {
			servers := simServers(c.instances)
			net := &simNet{rand: rand.New(rand.NewPCG(rand.Uint64(), 0)), delay: 2 * time.Millisecond}
			for _, s := range servers[:c.down] {
				net.set(s.addr, true)
			}
			var lockers []*holdfast.Locker
			for range c.hosts {
				l, _ := simLocker(t, servers, net, holdfast.WithMinHold(10*time.Second), holdfast.WithFencing(), quiet)
				lockers = append(lockers, l)
			}
			for tick := range 50 {
				var ran atomic.Int32
				var wg sync.WaitGroup
				for _, l := range lockers {
					wg.Go(func() { // ends with its attempt
						if k, err := l.TryAcquire(context.Background(), fmt.Sprint("tick", tick)); err == nil {
							ran.Add(1)
							_ = k.Release()
						}
					})
				}
				wg.Wait()
				require.EqualValues(t, 1, ran.Load(), "%+v, tick %d", c, tick)
			}
		})
	}
}

// Who has a part of the votes does not wait for an instance that is known to answer nobody: others wait
// for that part.
func TestSilentInstanceDelaysNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, links := toldLocker(t, 3)
		links[1].tell(theirs("x/1"), time.Millisecond)
		links[2].tell(errDown, time.Second/2)
		for known := range 3 {
			start := time.Now()
			_, err := l.TryAcquire(t.Context(), "k")
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			if known > 0 {
				require.Less(t, time.Since(start), 50*time.Millisecond)
			}
			time.Sleep(time.Second) // virtual time
		}
	})
}

// Only durable servers are asked by a bare SET, and a refusal names the holder all the same.
func TestBareSet(t *testing.T) {
	for scripts, opts := range [][]holdfast.Option{{WithDurableInstances()}, {}} {
		virtual(t, 1, func(t *testing.T, x *fleet) {
			l := x.locker(opts...)
			x.warm(l)
			x.servers[0].ResetStats()
			acquire(t, l, "k", holdfast.WithHolder("a"))
			require.EqualValues(t, scripts, x.servers[0].CommandStats()["evalsha"])
			for range 2 { // before the server knows the script, and after
				_, err := x.locker(opts...).TryAcquire(t.Context(), "k")
				var held *holdfast.HeldError
				require.ErrorAs(t, err, &held)
				require.Equal(t, "a", held.Holder)
				require.Positive(t, held.TTL)
			}
		})
	}
}

// An acquisition is not refused because of what an earlier try of its own has left.
func TestNotContendedByItself(t *testing.T) {
	t.Parallel()
	for _, fencing := range [][]holdfast.Option{nil, {holdfast.WithFencing()}} {
		virtual(t, 3, func(t *testing.T, x *fleet) {
			l := x.locker(lasting(append(fencing, WithNodeTimeout(100*time.Millisecond), holdfast.WithHolder("a.1:2"))...)...)
			x.warm(l)
			lost := inject(x.proxies[:2], faultproxy.Rule{Match: taking("k"), Times: 1, Do: faultproxy.DropReply()})
			inject(x.proxies[:2], faultproxy.Rule{Match: giving("k"), Do: faultproxy.Refuse("BUSY Redis is busy running a script")})
			_, err := l.Acquire(t.Context(), "k", holdfast.WithWait(time.Second))
			await(t, lost)
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			require.NotErrorIs(t, err, holdfast.ErrNotAcquired)
		})
	}
}
