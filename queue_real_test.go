package holdfast

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/queue"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// unsubscribed is for holders in tests that count channels: they renew so often that they need not listen for the
// message that their lock was broken, however slow the machine is.
var unsubscribed = WithRenewEvery(subscribeAfter)

// channels returns those of ours that a server has subscribers for.
func channels(c *redis.Client) []string {
	ctx := context.Background()
	return append(c.PubSubChannels(ctx, "holdfast:*").Val(), c.PubSubShardChannels(ctx, "holdfast:"+"*").Val()...)
}

// subscribedTo waits until a server has subscribers on n channels of ours.
func subscribedTo(t *testing.T, c *redis.Client, n int) {
	t.Helper()
	redistest.Eventually(t, patience, fmt.Sprintf("%d channels", n), func() bool { return len(channels(c)) == n })
}

// A hand-over costs the same however many wait, and one message if it goes to another
// Locker.
func TestQueueHandOverCost(t *testing.T) {
	for _, waiters := range []int{2, 20, 200} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			lockers := []*Locker{newTestLocker(t, n.client(t)), newTestLocker(t, n.client(t))}
			first := hold(t, lockers[1], "k")
			done := make(chan error, waiters)
			for i := range waiters {
				go func() { done <- lockers[i%2].Do(t.Context(), "k", noWork) }() // ends when it was served
				time.Sleep(10 * time.Microsecond)
			}
			time.Sleep(time.Second)
			ran := n.costs(func() {
				require.NoError(t, first.Release())
				for range waiters {
					require.NoError(t, <-done)
				}
			})
			require.Equal(t, map[string]int{
				"evalsha": waiters + 1, "getrange": waiters + 1, "time": waiters, "zpopmin": waiters + 1,
				"hget": waiters, "hdel": waiters, "set": waiters, "publish": 3 * waiters, "del": 1,
			}, ran)
		})
	}
}

// The calls of many waiters, for whatever keys, share script calls: their number
// grows with time alone.
func TestQueueCallsAreShared(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		ctx, cancel := context.WithCancel(t.Context())
		var waiting []<-chan outcome
		for i := range 300 {
			key := fmt.Sprint("k", i)
			require.NoError(t, m.Set(key, "x/1"))
			m.SetTTL(key, time.Hour)
			waiting = append(waiting, acquiring(ctx, l, key))
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second)
		const rounds = 4
		before := n.CountMatch(isWait)
		time.Sleep(rounds * queue.MaxHandOverTTL / 3)
		calls := n.CountMatch(isWait) - before
		requireBetween(t, calls, 3*rounds-1, 2*3*rounds)
		cancel()
		allCancelled(t, waiting)
		time.Sleep(10 * time.Second)
		require.Len(t, m.Keys(), 300, "all places are given up")
	})
}

// When nobody waits any more there is no subscription, no connection for one
// and no goroutine, however many keys were waited for; one connection serves them all.
func TestQueueSubscriptionsEnd(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client())
	const keys = 50
	listeners := func() int {
		return strings.Count(s.Admin().ClientList(context.Background()).Val(), "sub=1")
	}
	for range 2 {
		var wg sync.WaitGroup
		locks := held(t, l, keys)
		for _, k := range locks {
			wg.Go(func() { assert.NoError(t, l.Do(t.Context(), k.Key(), noWork)) })
			queued(t, s.Admin(), k.Key(), 1)
		}
		subscribedTo(t, s.Admin(), 1)
		require.Equal(t, 1, listeners())
		releaseHeld(t, locks...)
		wg.Wait()
		subscribedTo(t, s.Admin(), 0)
		redistest.Eventually(t, patience, "no connection listens", func() bool { return listeners() == 0 })
		idle(t, l)
		nothingLeft(t, s)
	}
}

// A waiter that is cancelled at the moment of the release has the lock, or an
// error and nothing.
func TestQueueCancelledAtRelease(t *testing.T) {
	s := parallelServer(t)
	a, b := newTestLocker(t, s.Client()), newTestLocker(t, s.Client())
	var won atomic.Int32
	together(4, func(worker int) {
		for i := range rounds(500) {
			key := fmt.Sprint("k", worker, i%20)
			k := hold(t, a, key, WithWait(20*time.Second)) // one given up before may have had it
			ctx, cancel := context.WithCancel(t.Context())
			got := acquiring(ctx, b, key)
			for n := 0; i%4 > 0 && n < 10_000 && s.Admin().ZCard(t.Context(), "{"+key+"}:queue").Val() == 0; n++ {
			}
			switch i { // on any machine each side wins once
			case 0:
			case 1:
				cancel()
			default:
				time.AfterFunc(rand.N(time.Millisecond), cancel)
			}
			require.NoError(t, k.Release())
			o := <-got
			cancel()
			if o.err != nil {
				require.Nil(t, o.k)
				require.ErrorIs(t, o.err, context.Canceled)
				continue
			}
			won.Add(1)
			// The end of its context does not end the hold of the key.
			until, owner := o.k.ValidUntil(), s.Admin().Get(t.Context(), key).Val()
			if err := o.k.Release(); time.Now().Before(until) { // nothing renews the short lease of a hand-over
				require.Equal(t, o.k.Owner(), owner)
				require.NoError(t, err)
			}
		}
	})
	t.Logf("the waiter won %d of %d times", won.Load(), 4*rounds(500))
	require.GreaterOrEqual(t, won.Load(), int32(4))
	require.Less(t, won.Load(), int32(4*rounds(500)))
	nothingLeft(t, s)
}

// childWaiter waits for a lock whenever it reads a line, says when it has it, and gives it
// back at the next line.
func childWaiter() {
	l := childLocker()
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		k, err := l.Acquire(context.Background(), "k")
		check(err)
		fmt.Println("held", k.Owner())
		in.Scan()
		check(k.Release())
		fmt.Println("released")
	}
}

// childWaiters has fifty waiters.
func childWaiters() {
	l := childLocker()
	for range 50 {
		go func() { // ends with the process
			_, err := l.Acquire(context.Background(), "k")
			check(err)
		}()
	}
	_, _ = bufio.NewReader(os.Stdin).ReadString('\n')
}

// Waiters of several processes get the lock in the order in which they came.
func TestQueueOverProcesses(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client())
	k := hold(t, l, "k")
	var children []*redistest.Process
	for range 3 {
		children = append(children, redistest.Child(t, "waiter", "ADDR="+s.Addr()))
	}
	for round := range 2 {
		for i, p := range children {
			proceed(t, p)
			queued(t, s.Admin(), "k", int64(i+1))
		}
		mine := acquiring(t.Context(), l, "k")
		queued(t, s.Admin(), "k", int64(len(children)+1))
		require.NoError(t, k.Release())
		for _, p := range children {
			require.Equal(t, "held "+s.Admin().Get(t.Context(), "k").Val(), p.ReadLine(patience), "round %d", round)
			proceed(t, p)
			require.Equal(t, "released", p.ReadLine(patience))
		}
		k = granted(t, mine, patience)
	}
	require.NoError(t, k.Release())
	nothingLeft(t, s)
}

// A holder that is killed, and fifty waiters that are killed with it, cost
// the next waiter no more than the lease and one grace time.
func TestQueueKilledProcesses(t *testing.T) {
	s := parallelServer(t)
	holder := redistest.Child(t, "holder", "ADDR="+s.Addr(), "KEY=k", "TTL=1h")
	require.Contains(t, holder.ReadLine(patience), "held")
	waiters := redistest.Child(t, "waiters", "ADDR="+s.Addr())
	queued(t, s.Admin(), "k", 50)
	got := acquiring(t.Context(), newTestLocker(t, s.Client()), "k")
	queued(t, s.Admin(), "k", 51)
	waiters.Kill()
	holder.Kill()
	require.NoError(t, s.Admin().PExpire(t.Context(), "k", 100*time.Millisecond).Err()) // in place of its long lease
	k := granted(t, got, patience)
	require.NoError(t, k.Release())
	nothingLeft(t, s)
}
