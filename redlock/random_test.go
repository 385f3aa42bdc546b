package redlock

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// scenario is one run at random: some Lockers compete for one key, on instances whose
// clocks differ by up to the drift, over a network that delays, loses and repeats, while
// instances restart without their data.
//
// It checks: no two locks are valid at the same true time, but for places with different slots;
// a token is greater than those of all grants of its slot
// that were complete when its attempt began; and, where no request runs
// twice, nothing is left behind on any instance.
type scenario struct {
	rand    *rand.Rand
	servers []*simServer
	net     *simNet
	ttl     time.Duration
	longest time.Duration // that anybody holds or waits
	fenced  bool
	limits  bool
	exact   bool // no request runs twice

	mu      sync.Mutex
	held    map[*holdfast.Lock]bool
	highest [4]fencing.Token // by series
	grants  int
	fault   string
}

// setup says what schedules are like.
type setup struct {
	nodes    int
	durable  bool // instances that forget are not vetted
	restarts bool
	limits   bool    // most callers want a place, of 1 to 3
	drift    float64 // of the clocks; the Locker allows for 1 %
}

// run runs a schedule and returns what went wrong, and how many grants there were.
func (set setup) run(t *testing.T, seed uint64) (fault string, grants int) {
	synctest.Test(t, func(t *testing.T) {
		x := &scenario{rand: rand.New(rand.NewPCG(seed, uint64(set.nodes))), held: map[*holdfast.Lock]bool{}}
		x.prepare(set)
		opts := []holdfast.Option{holdfast.WithTTL(x.ttl), holdfast.WithMargin(0)}
		if x.fenced {
			opts = append(opts, holdfast.WithFencing())
		}
		if set.durable {
			opts = append(opts, WithDurableInstances())
		}
		var lockers []*holdfast.Locker
		var work, trouble sync.WaitGroup
		for range 3 {
			l := simLocker(t, x.servers, x.net, opts...)
			lockers = append(lockers, l)
			for range 2 {
				r := rand.New(rand.NewPCG(x.rand.Uint64(), 0))
				work.Go(func() { x.compete(t.Context(), l, r) }) // ends after its rounds
			}
		}
		stop := make(chan struct{})
		trouble.Go(func() { x.trouble(set, stop) }) // ended by stop
		work.Wait()
		close(stop)
		trouble.Wait()
		if x.exact {
			x.leftovers()
		}
		for _, l := range lockers {
			_ = l.Close()
		}
		time.Sleep(time.Minute) // late requests arrive
		fault, grants = x.fault, x.grants
	})
	return fault, grants
}

// prepare draws what the schedule is like.
func (x *scenario) prepare(set setup) {
	x.ttl = []time.Duration{300 * time.Millisecond, time.Second, 20 * time.Second}[x.rand.IntN(3)]
	x.longest, x.limits = 2*time.Second, set.limits
	x.fenced = x.rand.IntN(2) == 0
	x.servers = simServers(set.nodes)
	for _, s := range x.servers {
		s.SetClock(memredis.Clock{Rate: 1 + set.drift*(2*x.rand.Float64()-1), Offset: upTo(x.rand, x.ttl/4)})
	}
	limit := min(x.ttl/10, maxNodeTimeout)
	bad := x.rand.Float64() * 0.2
	x.net = &simNet{
		rand:  rand.New(rand.NewPCG(x.rand.Uint64(), 1)),
		delay: upTo(x.rand, limit),
		loss:  bad, late: bad,
	}
	if x.exact = x.rand.IntN(2) == 0; !x.exact {
		x.net.duplicate = bad
	}
}

// compete takes the lock a few times.
func (x *scenario) compete(ctx context.Context, l *holdfast.Locker, r *rand.Rand) {
	for range 4 {
		time.Sleep(upTo(r, min(x.ttl, x.longest)) / 8)
		x.mu.Lock()
		before := x.highest
		x.mu.Unlock()
		opts := []holdfast.Option{holdfast.WithWait(min(2*x.ttl, x.longest))}
		fixed := x.ttl < x.longest && r.IntN(2) == 0
		if fixed {
			opts = append(opts, holdfast.WithoutRenewal())
		}
		if x.limits && r.IntN(4) > 0 {
			opts = append(opts, holdfast.WithLimit(1+r.IntN(3)))
		}
		k, err := l.Acquire(ctx, "k", opts...)
		if err != nil {
			continue
		}
		x.granted(k, before[series(k)])
		if fixed && r.IntN(2) == 0 {
			<-k.Context().Done() // trusted to its very end
		}
		time.Sleep(upTo(r, min(x.ttl, x.longest)) / []time.Duration{64, 8, 1}[r.IntN(3)])
		if r.IntN(4) == 0 {
			_ = k.Extend(ctx, x.ttl/2+upTo(r, x.ttl/2))
			time.Sleep(upTo(r, min(x.ttl, x.longest)))
		}
		if k.Err() == nil && k.Token() > 0 {
			x.mu.Lock()
			x.highest[series(k)] = max(x.highest[series(k)], k.Token())
			x.mu.Unlock()
		}
		_ = k.Release()
		x.mu.Lock()
		delete(x.held, k)
		x.mu.Unlock()
	}
}

// series is 0 for an exclusive lock, and one more than its slot for a place.
func series(k *holdfast.Lock) int { return len(k.Slots()) + k.Slot() }

// upTo draws a time.
func upTo(r *rand.Rand, most time.Duration) time.Duration {
	return time.Duration(r.Int64N(int64(most) + 1))
}

// granted checks a new lock against all that are held. Validity never comes back, so two
// can be valid at the same time only if they are when one of them begins.
func (x *scenario) granted(k *holdfast.Lock, before fencing.Token) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if k.Err() != nil {
		return // it has ended since
	}
	x.grants++
	for other := range x.held {
		if other.Err() == nil && (series(k) == series(other) || min(series(k), series(other)) == 0) {
			x.fault = fmt.Sprintf("%s and %s are valid at once", k.Owner(), other.Owner())
		}
	}
	if x.fenced && k.Token() <= before {
		x.fault = fmt.Sprintf("token %d after %d", k.Token(), before)
	}
	x.highest[series(k)] = max(x.highest[series(k)], k.Token())
	x.held[k] = true
}

// trouble restarts instances, and cuts them off.
func (x *scenario) trouble(set setup, stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			x.net.setDown(false, x.servers...)
			return
		case <-time.After(upTo(x.rand, min(x.ttl, x.longest))):
		}
		s := x.servers[x.rand.IntN(len(x.servers))]
		switch {
		case set.restarts && x.rand.IntN(3) == 0:
			s.Forget()
		default:
			x.net.setDown(x.rand.IntN(3) == 0, s)
		}
	}
}

// leftovers waits until all that was given up must be gone once the network is well again,
// long before a lease of 20 s ends by itself.
func (x *scenario) leftovers() {
	x.net.calm()
	time.Sleep(12 * time.Second)
	for _, s := range x.servers {
		if left := s.locks(); len(left) > 0 && x.fault == "" {
			x.fault = fmt.Sprintf("%s still has %q", s.addr, left)
		}
	}
}

const schedules = 50

// What keeps the holders apart is needed: without it schedules find two.
func TestSchedulesFindFaults(t *testing.T) {
	redistest.Long(t)
	redistest.NoServer(t)
	for _, set := range []setup{
		{nodes: 3, drift: 0.01, restarts: true, durable: true}, // instances that forget vote at once
		{nodes: 3, drift: 0.01, restarts: true, durable: true, limits: true},
		{nodes: 3, drift: 0.15}, // clocks differ by more than the drift
	} {
		t.Run(fmt.Sprintf("%+v", set), func(t *testing.T) {
			for seed := range uint64(6000) {
				if fault, _ := set.run(t, seed); fault != "" {
					t.Logf("seed %d: %s", seed, fault)
					return
				}
			}
			t.Fatal("no fault was found")
		})
	}
}

func TestSchedules(t *testing.T) {
	redistest.NoServer(t)
	for _, set := range []setup{
		{nodes: 3, drift: 0.01}, {nodes: 5, drift: 0.01},
		{nodes: 3, drift: 0.01, restarts: true}, {nodes: 5, drift: 0.01, restarts: true},
		{nodes: 3, drift: 0.01, restarts: true, limits: true},
	} {
		t.Run(fmt.Sprintf("%+v", set), func(t *testing.T) {
			if !set.restarts {
				redistest.Long(t)
			}
			grants, schedules := 0, atRandom(schedules)
			if set.limits { // whose scripts are long
				schedules = max(schedules/5, 2)
			}
			for seed := range uint64(schedules) {
				fault, n := set.run(t, seed)
				require.Empty(t, fault, "seed %d", seed)
				grants += n
			}
			require.Greater(t, grants, schedules, "there was something to check")
		})
	}
}
