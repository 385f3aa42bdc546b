package tests

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// These tests play rushes on virtual time. The tests of package lua have each step of the rule.

const (
	saleWork    = 100 * time.Millisecond
	saleTimeout = 2 * time.Second

	// The queue takes this long to fill, and the server to recognize the rush.
	saleBeginning = 4 * saleTimeout
	saleLength    = saleBeginning + 3*time.Second
)

// A sale is a key "k" that gets twice the calls that it can serve, from callers that give up after saleTimeout.
type sale struct {
	opts    []Option
	permits int  // 0 stands for an exclusive lock.
	hangsUp bool // The contexts have no deadline, and are canceled.

	// meanwhile runs once the rush has begun, while callers keep coming.
	meanwhile func()
}

type saleResult struct {
	served  int   // This is the percentage of what was possible after the beginning.
	granted []int // These are the numbers of the calls, in the order of their grants.
	tokens  []fencing.Token
}

func (s sale) play(t *testing.T, lockers ...*Locker) (r saleResult) {
	holders, start := max(s.permits, 1), time.Now()
	if s.permits > 0 {
		s.opts = append(s.opts, WithLimit(s.permits))
	}
	var (
		calls           sync.WaitGroup
		mu              sync.Mutex
		inTime, working int
	)
	if s.meanwhile != nil {
		calls.Go(func() { time.Sleep(saleBeginning); s.meanwhile() })
	}
	for n := 0; time.Since(start) < saleLength; n++ {
		calls.Go(func() { // ends soon after its timeout
			caller := timeoutAfter(t, saleTimeout)
			if s.hangsUp {
				caller = cancelledAfter(t, saleTimeout)
			}
			k, err := lockers[n%len(lockers)].Acquire(caller, "k", s.opts...)
			if err != nil {
				assert.ErrorIs(t, err, ErrNotAcquired)
				return
			}
			mu.Lock()
			working++
			assert.LessOrEqual(t, working, holders)
			r.granted, r.tokens = append(r.granted, n), append(r.tokens, k.Token())
			mu.Unlock()

			time.Sleep(saleWork)
			mu.Lock()
			working--
			if at := time.Since(start); caller.Err() == nil && at > saleBeginning && at <= saleLength {
				inTime++
			}
			mu.Unlock()
			assert.NoError(t, k.Release())
		})
		// With the extra microseconds no timeout coincides with a release.
		time.Sleep(saleWork/time.Duration(2*holders) + 13*time.Microsecond)
	}
	calls.Wait()
	r.served = 100 * inTime / (holders * int((saleLength-saleBeginning)/saleWork))
	return r
}

func rushBubble(t *testing.T, fn func(t *testing.T, a, b *Locker)) {
	endpointBubbleWith(t, "go-redis", func(t *testing.T, e *endpoint) { fn(t, e.process().Locker, e.process().Locker) })
}

func TestRushIsServed(t *testing.T) {
	for name, s := range map[string]sale{
		"deadlines":               {},
		"callers that hang up":    {hangsUp: true},
		"a WithWait that is long": {opts: []Option{WithWait(10 * time.Second)}},
		"permits":                 {permits: 3},
	} {
		t.Run(name, func(t *testing.T) {
			rushBubble(t, func(t *testing.T, a, b *Locker) { require.GreaterOrEqual(t, s.play(t, a, b).served, 95) })
		})
	}
}

func TestRushIsServedOnEachTopology(t *testing.T) {
	topologyBubbles(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		require.GreaterOrEqual(t, sale{}.play(t, newTestLocker(t, n.topologyClient(t))).served, 95)
	})
	t.Run("ring", func(t *testing.T) {
		bubble(t, func(t *testing.T, _ *miniredis.Miniredis) {
			require.GreaterOrEqual(t, sale{}.play(t, newTestLocker(t, ringClient(t, servers(t, 2)))).served, 95)
		})
	})
}

// The waiter that overtakes is not the first of its process, and no message tells it of its grant.
func TestRushWithoutMessages(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		n.Inject(faultproxy.Rule{Match: faultproxy.Command("SUBSCRIBE"), Do: faultproxy.Raw([]byte("-NOPERM no permission\r\n"))})
		deaf := newTestLocker(t, n.client(t), quiet())
		k := hold(t, memLocker(t, m), "k")
		first := acquiring(t.Context(), deaf, "k")
		time.Sleep(saleTimeout * 3 / 4)
		second := acquiring(t.Context(), deaf, "k")
		time.Sleep(saleWork)

		now := time.Now().UnixMilli()
		m.HSet("{k}:waiters", "", fmt.Sprintf("%d %d 3 %d earlier", now+1000, saleTimeout.Milliseconds(), now))
		passThrough(t, k, time.Second, second, first)
	})
}

func TestLimitedWaitsKeepTheOrderUnderOverload(t *testing.T) {
	for name, limit := range map[string]Option{"WithWait": WithWait(saleTimeout - 2*saleWork), "WithMaxWaiters": WithMaxWaiters(10)} {
		t.Run(name, func(t *testing.T) {
			rushBubble(t, func(t *testing.T, a, b *Locker) {
				r := sale{opts: []Option{limit}, meanwhile: func() { assert.False(t, infoOf(t, a, "k").Rush) }}.play(t, a, b)
				require.GreaterOrEqual(t, r.served, 95)
				require.IsIncreasing(t, r.granted)
			})
		})
	}
}

func TestPatientCallerIsServedInARush(t *testing.T) {
	for name, c := range map[string]struct {
		permits int
		opts    []Option
	}{
		"exclusive":                  {},
		"a permit":                   {3, []Option{WithLimit(3)}},
		"more permits than the rest": {3, []Option{WithLimit(3), WithPlaces(2)}},
		"a writer among permits":     {3, nil},
		"a reader among writers":     {0, []Option{Shared()}},
	} {
		t.Run(name, func(t *testing.T) {
			rushBubble(t, func(t *testing.T, a, b *Locker) {
				sale{permits: c.permits, meanwhile: func() {
					assert.True(t, infoOf(t, a, "k").Rush)
					assert.NoError(t, a.Do(timeoutAfter(t, saleTimeout+saleTimeout/10+2*saleWork), "k", noWork, c.opts...))
				}}.play(t, a, b)
			})
		})
	}
}

func TestTokensGrowInARush(t *testing.T) {
	rushBubble(t, func(t *testing.T, a, b *Locker) {
		r := sale{opts: []Option{WithFencing()}}.play(t, a, b)
		require.GreaterOrEqual(t, r.served, 95)
		require.IsIncreasing(t, r.tokens)
	})
}

// Callers time out behind one holder, or as readers. Neither says that the key is too slow for its callers.
func TestTimeoutsThatAreNoRush(t *testing.T) {
	timeOut := func(t *testing.T, l *Locker, each func(), opts ...Option) {
		for range saleLength / saleWork {
			acquiring(timeoutAfter(t, saleTimeout), l, "k", opts...)
			time.Sleep(saleWork)
			each()
			require.False(t, infoOf(t, l, "k").Rush)
		}
		time.Sleep(saleTimeout)
	}
	t.Run("one slow holder", func(t *testing.T) {
		rushBubble(t, func(t *testing.T, a, b *Locker) {
			hold(t, a, "k")
			timeOut(t, b, func() {})
		})
	})
	t.Run("readers", func(t *testing.T) {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			changeHolder := func() { require.NoError(t, m.Set("k", time.Now().String())) }
			changeHolder()
			timeOut(t, memLocker(t, m), changeHolder, Shared())
		})
	})
}

func TestOperatorsSeeARush(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		sale{meanwhile: func() {
			info := infoOf(t, l, "k")
			assert.True(t, info.Rush)
			assert.True(t, slices.IsSortedFunc(info.Waiters, func(a, b WaiterInfo) int { return int(b.Waited - a.Waited) }))
			assert.Greater(t, info.Waiters[0].Waited, saleTimeout*2/3, "a waiter that was passed over stays first")
			listed := 0
			for info, err := range l.List(t.Context(), "k") {
				assert.NoError(t, err)
				assert.True(t, info.Rush)
				listed++
			}
			assert.Equal(t, 1, listed)
		}}.play(t, l)
	})
}

// A holder hangs in a rush. Inspect reports its end at the same time as the scripts would end it.
func TestOperatorsSeeTheEndOfARush(t *testing.T) {
	for name, c := range map[string]struct {
		callersGoOn bool
		least, most time.Duration // These count from the holder's grant.
	}{
		"three quiet timeouts": {false, 3 * saleTimeout, 5 * saleTimeout},
		"twenty in all":        {true, 16 * saleTimeout, 20 * saleTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			rushBubble(t, func(t *testing.T, a, b *Locker) {
				sale{meanwhile: func() {
					hold(t, a, "k")
					start := time.Now()
					for infoOf(t, a, "k").Rush {
						wait := time.Minute
						if c.callersGoOn {
							wait = saleTimeout
						}
						acquiring(timeoutAfter(t, wait), b, "k")
						time.Sleep(saleTimeout / 4)
					}
					assert.NotEmpty(t, infoOf(t, a, "k").Waiters)
					assert.WithinRange(t, time.Now(), start.Add(c.least), start.Add(c.most))
				}}.play(t, a, b)
			})
		})
	}
}

// Long jobs of ten processes have all permits, and their renewals change the value of the key. As behind one slow holder,
// the callers that time out meanwhile are no rush: when a job ends at last, the first waiter gets its permit.
func TestSlowHoldersOfPermitsAreNoRush(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		const permits, callers = 10, 100
		l, limit := memLocker(t, m), WithLimit(permits)
		var jobs []*Lock
		for _, process := range memLockers(t, m, permits) {
			jobs = append(jobs, hold(t, process, "k", limit))
			time.Sleep(time.Second)
		}
		served := make(chan time.Duration, callers)
		var calls sync.WaitGroup
		for range callers {
			calls.Go(func() { // ends with its timeout
				called := time.Now()
				_ = l.Do(timeoutAfter(t, saleTimeout), "k", func(context.Context) error { served <- time.Since(called); return nil }, limit)
			})
			time.Sleep(130 * time.Millisecond)
		}
		require.NoError(t, jobs[0].Release())
		require.Greater(t, <-served, saleTimeout*9/10)
		calls.Wait()
	})
}
