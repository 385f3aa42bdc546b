package fleet

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// In these tests, the count of each Locker misses most of the others. They run on virtual time.

// capacityOfServices is how many pods keep their locks in a long stall with the default options, in any number of services.
const capacityOfServices = 300

// lastResortRecovery is how long a server may take that recovers only after the pacer's last resort has begun.
const lastResortRecovery = 150 * sec

// Each service has its own prefix. The sizes lie on both sides of 50, where a fleet becomes large, and of 140 and 280, where
// the two waits that follow from its count overtake the minimum.
func TestServicesRecover(t *testing.T) {
	for _, c := range []struct {
		services, podsEach int
		inCI               bool
	}{
		{2, 60, false}, {5, 60, true}, {8, 60, true}, {12, 60, false},
		{60, 5, false}, {12, 25, false}, {20, 25, false}, {30, 25, false},
		{100, 5, false}, {10, 49, false}, {10, 50, false}, {5, 100, false}, {3, 160, false}, {2, 250, false}, {2, 300, false},
	} {
		s := setup{pods: c.services * c.podsEach, services: c.services, slow: !c.inCI}
		// Known failures names this limit.
		if s.pods > capacity {
			s.recovery = lastResortRecovery
		}
		t.Run(fmt.Sprintf("%dx%d", c.services, c.podsEach), func(t *testing.T) { run(t, s, (*fleet).stallServices) })
	}
}

// A command whose dial has timed out must not repeat it at once.
func TestServicesRecoverWithAShortDialTimeout(t *testing.T) {
	each(t, map[string]setup{
		"12x25": {pods: 300, services: 12, dialTimeout: 500 * ms},
		"5x60":  {pods: 300, services: 5, dialTimeout: 500 * ms, slow: true},
	}, (*fleet).stallServices)
}

// The pool of a wrapped client dials by itself at first, so the locks expire. Known failures names this limit.
func TestServicesRecoverWithWrappedClients(t *testing.T) {
	run(t, setup{pods: 300, services: 12, wrapped: true, slow: true, recovery: lastResortRecovery}, (*fleet).stallServices)
}

// stallServices stalls the server while some pods hold a lock, and waits until it is calm.
func (f *fleet) stallServices() {
	// The pods are assigned to the services in rotation, so a prime spreads the holders over them.
	const holderEvery = 23
	locks := f.hold("job", holderEvery)
	f.primary.Load().enqueue(12 * sec)
	f.awaitCalm()
	f.t.Logf("of %d locks, %d were lost", len(locks), countLost(locks))
	if f.pods <= capacityOfServices && !f.wrapped {
		assert.Zero(f.t, countLost(locks))
	}
}

// rollOutStandbys starts processes that only take part in elections, until ctx is canceled. They start one by one, so each
// counts only a few others before it falls idle.
func (f *fleet) rollOutStandbys(ctx context.Context, standbys, elections int) {
	for i := range standbys {
		l := f.newLocker()
		f.running.Go(func() {
			err := l.Lead(ctx, fmt.Sprint("leader:", i%elections), func(ctx context.Context) error {
				<-ctx.Done()
				return nil
			})
			assert.Error(f.t, ctx.Err(), "Lead has returned early: %v", err)
		})
		time.Sleep(400 * ms)
	}
	time.Sleep(45 * sec)
}

func TestStandbysRecover(t *testing.T) {
	for _, elections := range []int{1, 20} {
		t.Run(fmt.Sprint("elections=", elections), func(t *testing.T) {
			run(t, setup{pods: 10, slow: elections > 1}, func(f *fleet) {
				ctx, cancel := context.WithCancel(f.t.Context())
				defer cancel()
				f.rollOutStandbys(ctx, 400, elections)
				locks := f.hold("job", 1)
				f.primary.Load().enqueue(12 * sec)
				f.awaitCalm()
				assert.Zero(f.t, countLost(locks))
			})
		})
	}
}
