package tests

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/redlock"
)

// These tests play calls for several keys beside a key that is stuck or busy, on virtual time. Package stepback has tables
// of the decisions, and several_turn_test.go what can happen when such a call gets its turn.

var transferKeys = []string{"a", "b"}

// bank is the servers of one store.
type bank struct {
	nets []*network
	open func() *Locker // It returns the Locker of a new process.
}

// onEachQueue runs fn in a bubble for each store that has a hand-over queue.
func onEachQueue(t *testing.T, fn func(t *testing.T, b bank)) {
	for _, store := range []string{"one Redis", "Cluster", "majority"} {
		t.Run(store, func(t *testing.T) { onQueueOf(t, store, fn) })
	}
}

func onQueueOf(t *testing.T, store string, fn func(t *testing.T, b bank)) {
	redistest.NoServer(t)
	synctest.Test(t, func(t *testing.T) {
		var b bank
		switch store {
		case "one Redis":
			b.nets = servers(t, 1)
			b.open = func() *Locker { return newTestLocker(t, b.nets[0].client(t)) }
		case "Cluster":
			b.nets = servers(t, 2)
			b.open = func() *Locker { return newTestLocker(t, clusterClient(t, b.nets)) }
		default:
			b.nets = servers(t, 3)
			b.open = func() *Locker {
				clients := []redis.UniversalClient{b.nets[0].client(t), b.nets[1].client(t), b.nets[2].client(t)}
				l, err := redlock.New(clients, quiet(), redlock.WithDurableInstances())
				require.NoError(t, err)
				return closeAtEnd(t, l)
			}
		}
		fn(t, b)
	})
}

// timedCall is how a call in the background has ended.
type timedCall struct {
	took time.Duration
	err  error
}

// startCall runs call in the background, and gives it the time to join a queue.
func startCall(call func() error) <-chan timedCall {
	start := time.Now()
	done := inBackground(func() timedCall {
		err := call()
		return timedCall{time.Since(start), err}
	})
	time.Sleep(20 * time.Millisecond)
	return done
}

// startDoAll starts a DoAll whose work lasts for length.
func startDoAll(l *Locker, keys []string, length time.Duration, opts ...Option) <-chan timedCall {
	return startCall(func() error {
		return l.DoAll(context.Background(), keys, func(ctx context.Context) error {
			time.Sleep(length)
			return ctx.Err()
		}, opts...)
	})
}

func (c timedCall) succeedsWithin(t *testing.T, limit time.Duration) {
	t.Helper()
	require.NoError(t, c.err)
	require.LessOrEqual(t, c.took, limit)
}

// leaveStuck leaves key as a killed process does: held for ttl, and never renewed.
func leaveStuck(t *testing.T, l *Locker, key string, ttl time.Duration) {
	_, err := l.Acquire(context.Background(), key, WithoutRenewal(), WithTTL(ttl))
	require.NoError(t, err)
}

// keysBeforeB returns n keys, of which the first is "a" and the last is "b".
func keysBeforeB(n int) []string {
	keys := slices.Clone(transferKeys)
	for i := range n - len(keys) {
		keys = append(keys, fmt.Sprint("a", i))
	}
	return keys
}

func TestAStuckKeyBlocksNoOther(t *testing.T) {
	for name, row := range map[string]struct {
		keys         int
		comesAfter   time.Duration
		servedWithin time.Duration
		opts         []Option
	}{
		"at once":        {keys: 2, servedWithin: 100 * time.Millisecond},
		"a late caller":  {keys: 2, comesAfter: 4 * time.Second, servedWithin: time.Second},
		"sixteen keys":   {keys: 16, servedWithin: 100 * time.Millisecond},
		"a limited wait": {keys: 2, servedWithin: 100 * time.Millisecond, opts: []Option{WithWait(time.Minute)}},
	} {
		t.Run(name, func(t *testing.T) {
			onEachQueue(t, func(t *testing.T, b bank) {
				l, other := b.open(), b.open()
				ttl := row.comesAfter + 2*time.Second
				leaveStuck(t, other, "b", ttl)
				transfer := startDoAll(l, keysBeforeB(row.keys), 0, row.opts...)
				time.Sleep(row.comesAfter)
				(<-startDoAll(other, []string{"a"}, 0)).succeedsWithin(t, row.servedWithin)
				(<-transfer).succeedsWithin(t, ttl+time.Second)
			})
		})
	}
}

// countWaitsFor counts how often a call asks for key.
func countWaitsFor(key string, n *atomic.Int32) Option {
	return WithObserver(Observer{WaitEnded: func(_ context.Context, e WaitEnd) {
		if e.Key == key {
			n.Add(1)
		}
	}})
}

func TestCallsThatKeepTheirKeys(t *testing.T) {
	const second = time.Second
	for name, row := range map[string]struct {
		keys     int
		opts     []Option
		unwanted bool
		busyFor  time.Duration
	}{
		"nobody wants them":        {keys: 2, unwanted: true, busyFor: 3 * second},
		"seventeen keys":           {keys: 17, busyFor: second},
		"permits":                  {keys: 2, opts: []Option{WithLimit(1)}, busyFor: second},
		"WithoutQueue":             {keys: 2, opts: []Option{WithoutQueue()}, busyFor: second},
		"the wait is about to end": {keys: 2, opts: []Option{WithWait(500 * time.Millisecond)}, busyFor: 300 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			onEachQueue(t, func(t *testing.T, b bank) {
				l, other := b.open(), b.open()
				var grants atomic.Int32
				calls := []<-chan timedCall{
					startDoAll(other, []string{"b"}, row.busyFor),
					startDoAll(l, keysBeforeB(row.keys), 0, append(row.opts, countWaitsFor("a", &grants))...),
				}
				if !row.unwanted {
					calls = append(calls, startDoAll(other, []string{"a"}, 0))
				}
				for _, call := range calls {
					require.NoError(t, (<-call).err)
				}
				require.EqualValues(t, 1, grants.Load())
			})
		})
	}
}

// Forty buyers share twenty accounts, and wait for the stock much longer than two looks take.
func TestNobodyStepsBackFromAKeyThatChangesHands(t *testing.T) {
	onEachQueue(t, func(t *testing.T, b bank) {
		const buyers, accounts = 40, 20
		l := b.open()
		var waits atomic.Int32
		together(buyers, func(i int) {
			assert.NoError(t, l.DoAll(t.Context(), []string{fmt.Sprint("account:", i%accounts), "stock"}, func(context.Context) error {
				time.Sleep(20 * time.Millisecond)
				return nil
			}, countWaitsFor("stock", &waits)))
		})
		require.EqualValues(t, buyers, waits.Load())
	})
}

func TestWaitersOfOneLockerShareTheirLooks(t *testing.T) {
	onQueueOf(t, "one Redis", func(t *testing.T, b bank) {
		const waiters = 20
		l := b.open()
		holder := startDoAll(b.open(), []string{"b"}, 2*time.Second)
		calls := []<-chan timedCall{holder}
		looks := b.nets[0].watch("GETRANGE", "b")
		for i := range waiters {
			calls = append(calls, inBackground(func() timedCall { return <-startDoAll(l, []string{fmt.Sprint("a", i), "b"}, 0) }))
			time.Sleep(time.Millisecond)
		}
		time.Sleep(60 * time.Millisecond)
		first := looks.Load()
		time.Sleep(50 * time.Millisecond)
		require.EqualValues(t, 1, looks.Load()-first, "for the second look of each")
		for _, call := range calls {
			require.NoError(t, (<-call).err)
		}
	})
}

// Twenty accounts get twelve calls a second, and the holder of one is killed.
func TestABankWorksBesideAStuckAccount(t *testing.T) {
	onQueueOf(t, "one Redis", func(t *testing.T, b bank) {
		const accounts, calls, stuck = 20, 120, "account:15"
		lockers, r := []*Locker{b.open(), b.open()}, rand.New(rand.NewPCG(7, 1))
		leaveStuck(t, lockers[0], stuck, 10*time.Second)
		var healthy, others []<-chan timedCall
		for n := range calls {
			keys := []string{fmt.Sprintf("account:%02d", r.IntN(accounts)), fmt.Sprintf("account:%02d", r.IntN(accounts))}
			call := startDoAll(lockers[n%2], keys, 20*time.Millisecond)
			if slices.Contains(keys, stuck) {
				others = append(others, call)
			} else {
				healthy = append(healthy, call)
			}
			time.Sleep(63 * time.Millisecond)
		}
		for _, call := range healthy {
			(<-call).succeedsWithin(t, 2*time.Second)
		}
		for _, call := range others {
			(<-call).succeedsWithin(t, 12*time.Second)
		}
	})
}

func TestCallsThatStepBackKeepTheirOrder(t *testing.T) {
	for name, keysOf := range map[string]func(n int) []string{
		"equal transfers": func(int) []string { return transferKeys },
		"other accounts":  func(n int) []string { return []string{fmt.Sprint("a", n), "b"}[n%3/2:] },
	} {
		t.Run(name, func(t *testing.T) {
			onEachQueue(t, func(t *testing.T, b bank) {
				const transfers = 6

				// A call releases its keys side by side. Without a delay, the next one could try "a" before that release has come.
				for _, n := range b.nets {
					n.Slow(time.Millisecond)
				}
				lockers, order := []*Locker{b.open(), b.open()}, make(chan int, transfers)
				calls := []<-chan timedCall{startDoAll(lockers[0], []string{"b"}, 2*time.Second)}
				for n := range transfers {
					calls = append(calls, startCall(func() error {
						return lockers[n%2].DoAll(t.Context(), keysOf(n), func(context.Context) error { order <- n; return nil })
					}))
				}
				for n := 0; n < transfers; n += 2 {
					calls = append(calls, startDoAll(lockers[0], []string{fmt.Sprint("a", n)}, 0))
				}
				for _, call := range calls {
					require.NoError(t, (<-call).err)
				}
				for want := range transfers {
					require.Equal(t, want, <-order)
				}
			})
		})
	}
}

// Later jobs fill the queues of both keys beyond the transfer's WithMaxWaiters. They cost it at most one job on each.
func TestACallThatStepsBackDoesNotStarve(t *testing.T) {
	onEachQueue(t, func(t *testing.T, b bank) {
		const job = time.Second
		l, other := b.open(), b.open()
		jobs := []<-chan timedCall{startDoAll(other, []string{"b"}, job)}
		failures := WithObserver(Observer{WaitEnded: func(_ context.Context, e WaitEnd) { assert.NoError(t, e.Err) }})
		transfer := startDoAll(l, transferKeys, 0, WithMaxWaiters(1), failures)
		for range 5 {
			jobs = append(jobs, startDoAll(other, []string{"b"}, job), startDoAll(other, []string{"a"}, job))
		}
		(<-transfer).succeedsWithin(t, 3*job)
		for _, call := range jobs {
			require.NoError(t, (<-call).err)
		}
	})
}

// Nested calls and DoAll take the same keys in the same order, so none of them may meet a deadlock.
func TestNestedCallsBesideCallsThatStepBack(t *testing.T) {
	onEachQueue(t, func(t *testing.T, b bank) {
		lockers := []*Locker{b.open(), b.open()}
		var inUse sync.Map
		together(6, func(n int) {
			l, r := lockers[n/3], rand.New(rand.NewPCG(uint64(n), 3))
			for range 6 {
				keys := []string{fmt.Sprint(r.IntN(2)), fmt.Sprint(2 + r.IntN(2))}
				work := func(ctx context.Context) error {
					for _, key := range keys {
						_, taken := inUse.LoadOrStore(key, true)
						assert.False(t, taken, "%s has two holders", key)
						defer inUse.Delete(key)
					}
					time.Sleep(time.Duration(r.IntN(300)) * time.Millisecond)
					return ctx.Err()
				}
				if n%2 == 0 {
					assert.NoError(t, l.DoAll(t.Context(), keys, work))
				} else {
					assert.NoError(t, l.Do(t.Context(), keys[0], func(ctx context.Context) error { return l.Do(ctx, keys[1], work) }))
				}
			}
		})
	})
}

// The caller gives up after the call has stepped back, and before it has joined the queue again. That is no outage.
func TestCancellationWhileSteppingBack(t *testing.T) {
	onEachQueue(t, func(t *testing.T, b bank) {
		l, other := b.open(), b.open()
		leaveStuck(t, other, "b", 5*time.Second)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		cancelAtStep := WithObserver(Observer{WaitEnded: func(_ context.Context, e WaitEnd) {
			if e.Key == "b" {
				cancel()
			}
		}})
		transfer := startCall(func() error { return l.DoAll(ctx, transferKeys, noWork, cancelAtStep) })
		(<-startDoAll(other, []string{"a"}, 0)).succeedsWithin(t, time.Second)
		requireError(t, (<-transfer).err, ErrNotAcquired, context.Canceled)
	})
}

// A look that Redis refuses is no reason to step back, and no failure of the call.
func TestLooksThatFail(t *testing.T) {
	onQueueOf(t, "one Redis", func(t *testing.T, b bank) {
		l, other := b.open(), b.open()
		b.nets[0].Inject(faultproxy.Rule{Match: faultproxy.Command("EXISTS"), Do: faultproxy.Refuse("NOPERM no permissions")})
		var grants atomic.Int32
		holder := startDoAll(other, []string{"b"}, time.Second)
		transfer, single := startDoAll(l, transferKeys, 0, countWaitsFor("a", &grants)), startDoAll(other, []string{"a"}, 0)
		require.NoError(t, errors.Join((<-holder).err, (<-transfer).err, (<-single).err))
		require.EqualValues(t, 1, grants.Load())
	})
}
