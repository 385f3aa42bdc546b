package holdfast

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/queue"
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

// What nobody waits for costs two commands, a look at the queue inside the second
// one, and no message or subscription.
func TestQueueCostsNothing(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		warm(t, l)
		require.Equal(t, map[string]int{"set": 100, "evalsha": 100, "getrange": 100, "exists": 100, "del": 100}, n.costs(func() {
			for i := range 100 {
				require.NoError(t, hold(t, l, fmt.Sprint("k", i%10)).Release())
			}
		}))
	})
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
				got := acquiring(t.Context(), lockers[i%2], "k")
				go func() { o := <-got; done <- errors.Join(o.err, o.k.Release()) }() // ends when it was served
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
				"hget": waiters, "hdel": waiters, "set": waiters, "publish": waiters, "del": 1,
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
		time.Sleep(rounds * queue.MaxClaim / 3)
		calls := n.CountMatch(isWait) - before
		require.GreaterOrEqual(t, calls, 3*rounds-1)
		require.LessOrEqual(t, calls, 2*3*rounds)
		cancel()
		for _, got := range waiting {
			require.ErrorIs(t, (<-got).err, context.Canceled)
		}
		time.Sleep(10 * time.Second)
		require.Len(t, m.Keys(), 300, "all places are given up")
	})
}

// When nobody waits any more there is no subscription, no connection for one
// and no goroutine, however many keys were waited for; one connection serves them all.
func TestQueueSubscriptionsEnd(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	l := newTestLocker(t, s.Client())
	const keys = 50
	listeners := func() int {
		return strings.Count(s.Admin().ClientList(context.Background()).Val(), "sub=1")
	}
	for range 2 {
		var wg sync.WaitGroup
		for i := range keys {
			k := hold(t, l, fmt.Sprint("k", i))
			got := acquiring(t.Context(), l, k.Key())
			wg.Go(func() {
				if o := <-got; errors.Join(o.err, o.k.Release()) != nil {
					t.Error(o.err)
				}
			})
			queued(t, s.Admin(), k.Key(), 1)
		}
		subscribedTo(t, s.Admin(), 1)
		require.Equal(t, 1, listeners())
		for _, k := range lockedBy(l) {
			require.NoError(t, k.Release())
		}
		wg.Wait()
		subscribedTo(t, s.Admin(), 0)
		redistest.Eventually(t, patience, "no connection listens", func() bool { return listeners() == 0 })
		idle(t, l)
		nothingLeft(t, s)
	}
}

// lockedBy returns the locks that l holds.
func lockedBy(l *Locker) []*Lock {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.watch.expiries.All())
}

// A waiter that is cancelled at the moment of the release has the lock, or an
// error and nothing.
func TestQueueCancelledAtRelease(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	a, b := newTestLocker(t, s.Client()), newTestLocker(t, s.Client())
	var won atomic.Int32
	together(4, func(worker int) {
		for i := range rounds(500) {
			if !cancelledAtRelease(t, s, a, b, fmt.Sprint("k", worker, i%20), i, &won) {
				return
			}
		}
	})
	require.Positive(t, won.Load())
	require.Less(t, won.Load(), int32(4*rounds(500)))
	nothingLeft(t, s)
}

func cancelledAtRelease(t *testing.T, s *redistest.Server, a, b *Locker, key string, i int, won *atomic.Int32) bool {
	k, err := a.Acquire(t.Context(), key, WithWait(20*time.Second)) // one given up before may have had it
	if !assert.NoError(t, err) {
		return false
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	got := acquiring(ctx, b, key)
	for n := 0; i%4 > 0 && n < 10_000 && s.Admin().ZCard(t.Context(), "{"+key+"}:queue").Val() == 0; n++ {
	}
	timer := time.AfterFunc(rand.N(time.Millisecond), cancel)
	defer timer.Stop()
	ok := assert.NoError(t, k.Release())
	o := <-got
	if o.err != nil {
		return ok && assert.Nil(t, o.k) && assert.ErrorIs(t, o.err, context.Canceled)
	}
	won.Add(1)
	// The end of its context does not end the hold of the key.
	return ok && assert.Equal(t, o.k.Owner(), s.Admin().Get(t.Context(), key).Val()) && assert.NoError(t, o.k.Release())
}

// childWaiter waits for a lock whenever it reads a line, says when it has it, and gives it
// back at the next line.
func childWaiter() {
	l, err := New(redis.NewClient(&redis.Options{Addr: os.Getenv("ADDR")}), WithLogger(slog.New(slog.DiscardHandler)))
	check(err)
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
	l, err := New(redis.NewClient(&redis.Options{Addr: os.Getenv("ADDR")}), WithLogger(slog.New(slog.DiscardHandler)))
	check(err)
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
	t.Parallel()
	s := redistest.Start(t)
	l := newTestLocker(t, s.Client())
	k := hold(t, l, "k")
	var children []*redistest.Process
	say := func(p *redistest.Process) {
		_, err := fmt.Fprintln(p.Stdin, "go")
		require.NoError(t, err)
	}
	for range 3 {
		children = append(children, redistest.Child(t, "waiter", "ADDR="+s.Addr()))
	}
	for round := range 2 {
		for i, p := range children {
			say(p)
			queued(t, s.Admin(), "k", int64(i+1))
		}
		mine := acquiring(t.Context(), l, "k")
		queued(t, s.Admin(), "k", int64(len(children)+1))
		require.NoError(t, k.Release())
		for _, p := range children {
			require.Equal(t, "held "+s.Admin().Get(t.Context(), "k").Val(), p.ReadLine(patience), "round %d", round)
			say(p)
			require.Equal(t, "released", p.ReadLine(patience))
		}
		k = granted(t, mine, patience)
	}
	require.NoError(t, k.Release())
	nothingLeft(t, s)
}

// A holder that is killed, and fifty waiters that are killed with it, cost
// one who waits no more than the lease and one grace time.
func TestQueueKilledProcesses(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	holder := redistest.Child(t, "holder", "ADDR="+s.Addr(), "KEY=k", "TTL=1h")
	require.Contains(t, holder.ReadLine(patience), "held")
	crowd := redistest.Child(t, "waiters", "ADDR="+s.Addr())
	queued(t, s.Admin(), "k", 50)
	got := acquiring(t.Context(), newTestLocker(t, s.Client()), "k")
	queued(t, s.Admin(), "k", 51)
	crowd.Kill()
	holder.Kill()
	require.NoError(t, s.Admin().PExpire(t.Context(), "k", 100*time.Millisecond).Err()) // in place of its long lease
	k := granted(t, got, patience)
	require.NoError(t, k.Release())
	nothingLeft(t, s)
}
