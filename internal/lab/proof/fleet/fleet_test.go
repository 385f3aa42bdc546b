package fleet

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast"
)

// These tests run on virtual time, see [run].

// tooMany is a fleet that cannot reach a new primary within the default grace period.
const tooMany = 1000

// each runs a test with each of some fleets.
func each(t *testing.T, setups map[string]setup, test func(f *fleet)) {
	for name, s := range setups {
		t.Run(name, func(t *testing.T) { run(t, s, test) })
	}
}

// isWithinCapacity reports whether the fleet must not suffer from an event.
func (f *fleet) isWithinCapacity() bool { return f.pods <= capacity }

// A stopped replica looks like a promoted one, so all pods search for a new primary.
func TestReplicaStops(t *testing.T) {
	each(t, map[string]setup{"plain": {pods: capacity}, "too many": {pods: tooMany, slow: true}}, func(f *fleet) {
		old := f.hold("worker", 1)
		time.Sleep(4 * sec)
		f.primary.Load().SetReplicas(1)
		recent := f.hold("job", 10)
		failures := f.awaitCalm()
		assert.Zero(f.t, countLost(old), "locks that the replica had")
		f.t.Logf("of %d locks that the replica lacked, %d were lost", len(recent), countLost(recent))
		// Benchmarks names this limit for the larger fleets of -pods.
		if f.pods <= tooMany {
			assert.Zero(f.t, countLost(recent), "locks that it lacked")
		}
		if f.isWithinCapacity() {
			assert.Zero(f.t, failures)
			assert.Zero(f.t, f.warnings.Load())
		}
	})
}

// The locks of the calls are held long enough for a subscription, and no replica has them.
func TestReplicaStopsUnderHolders(t *testing.T) {
	run(t, setup{pods: capacity, work: 3 * sec, slow: true}, func(f *fleet) {
		quiet := f.watch(12 * sec)
		assert.Less(f.t, quiet.dialsPerPod, 1.5, "dials on a quiet day")
		f.primary.Load().SetReplicas(1)
		failures := f.awaitCalm()
		if f.isWithinCapacity() {
			assert.Zero(f.t, failures)
		}
	})
}

func TestShortStall(t *testing.T) {
	each(t, map[string]setup{
		"plain": {pods: capacity},
		"young": {pods: capacity, young: true},
	}, func(f *fleet) {
		f.primary.Load().enqueue(2 * sec)
		failures := f.awaitCalm()
		if f.isWithinCapacity() {
			assert.Zero(f.t, failures)
		}
	})
}

// The Lockers on a majority do not count themselves. A stall of one server would fail no call in any case.
func TestWholeMajorityStalls(t *testing.T) {
	run(t, setup{pods: capacity, majority: true, slow: true}, func(f *fleet) {
		for _, s := range append(f.others, f.primary.Load()) {
			s.enqueue(4 * sec)
		}
		failures := f.awaitCalm()
		if f.isWithinCapacity() {
			assert.Zero(f.t, failures)
		}
	})
}

// In a long stall all connections time out, so commands need new ones.
func TestLongStall(t *testing.T) {
	each(t, map[string]setup{
		"plain":    {pods: capacity},
		"wrapped":  {pods: capacity, wrapped: true},
		"redigo":   {pods: tooMany, slow: true, redigo: true},
		"majority": {pods: capacity, majority: true},
		"services": {pods: capacity, slow: true, services: 20},
		"no grace": {pods: capacity, slow: true, options: []holdfast.Option{holdfast.WithGrace(0)}},
	}, func(f *fleet) {
		f.primary.Load().enqueue(12 * sec)
		f.awaitCalm()
	})
}

// All pods hold locks, so all dial as often as holders may.
func TestLongStallUnderHolders(t *testing.T) {
	longTTL := []holdfast.Option{holdfast.WithTTL(5 * time.Minute)}
	each(t, map[string]setup{
		"plain":    {pods: capacity, options: longTTL, slow: true},
		"too many": {pods: tooMany, options: longTTL, slow: true},
		"majority": {pods: capacity, slow: true, majority: true},
		"no grace": {pods: capacity, options: append(longTTL, holdfast.WithGrace(0)), slow: true},
		"services": {pods: capacity, options: longTTL, slow: true, services: 20},
	}, func(f *fleet) {
		locks := f.hold("worker", 1)
		time.Sleep(4 * sec)
		f.primary.Load().enqueue(12 * sec)
		f.awaitCalm()
		if f.isWithinCapacity() {
			assert.Zero(f.t, countLost(locks))
		}
	})
}

// The primary's machine vanishes, and its name later leads to an empty server. So even old locks must be restored.
func TestEmptyReplacement(t *testing.T) {
	const downtime = 20 * sec
	run(t, setup{pods: 300, options: []holdfast.Option{holdfast.WithTTL(90 * sec)}}, func(f *fleet) {
		locks := f.hold("job", 10)
		time.Sleep(4 * sec)
		f.primary.Load().vanished.Store(true)
		replacement := f.newServer("127.0.0.1:4")
		time.AfterFunc(downtime, func() { f.primary.Store(replacement) })
		lost := f.contest("job", locks, downtime+sec)
		if f.isWithinCapacity() {
			assert.Zero(f.t, lost)
		}
	})
}

// The name moves just before the pods would stop looking for a new primary.
func TestNameMovesLate(t *testing.T) {
	run(t, setup{pods: 300}, func(f *fleet) {
		assert.Zero(f.t, f.failOver(11500*ms, false))
	})
}

// Idle Lockers do not dial, which must not make a fleet of scheduled jobs look small.
func TestReplicaStopsAfterABreak(t *testing.T) {
	run(t, setup{pods: capacity}, func(f *fleet) {
		f.breakEnd.Store(new(time.Now().Add(20 * time.Minute)))
		time.Sleep(20*time.Minute + 5*sec)
		f.primary.Load().SetReplicas(1)
		failures := f.awaitCalm()
		if f.isWithinCapacity() {
			assert.Zero(f.t, failures)
		}
	})
}

// failOver promotes a replica, to which the name of the primary leads after lag. It returns how many locks are lost that
// the replica lacks. After a crash, the old primary's machine vanishes.
func (f *fleet) failOver(lag time.Duration, crash bool) (lost int) {
	old, successor := f.primary.Load(), f.newServer("127.0.0.1:4")
	successor.Succeed(old.Server)
	successor.SetReplicas(1)
	locks := f.hold("job", 10)
	if crash {
		old.vanished.Store(true)
	} else {
		old.SetReplicas(1)
	}
	time.AfterFunc(lag, func() { f.primary.Store(successor) })
	return f.contest("job", locks, lag)
}

func TestPlannedFailover(t *testing.T) {
	each(t, map[string]setup{"plain": {pods: capacity}, "crowd": inACrowd, "too many": {pods: tooMany}}, func(f *fleet) {
		lost := f.failOver(3*sec, false)
		if f.isWithinCapacity() {
			assert.Zero(f.t, lost)
		}
	})
}

func TestCrash(t *testing.T) {
	each(t, map[string]setup{
		"plain":    {pods: capacity},
		"holders":  {pods: capacity, work: 3900 * ms, slow: true},
		"crowd":    inACrowd,
		"too many": {pods: tooMany, slow: true},
	}, func(f *fleet) {
		lost := f.failOver(8*sec, true)
		if f.isWithinCapacity() {
			assert.Zero(f.t, lost)
			assert.Zero(f.t, f.warnings.Load())
		} else if lost > 0 {
			assert.NotZero(f.t, f.warnings.Load(), "the advice to raise the grace period")
		}
	})
}

// The server returns without its data, so even old locks must be restored.
func TestRestart(t *testing.T) {
	each(t, map[string]setup{"plain": {pods: capacity, slow: true}, "too many": {pods: tooMany, slow: true}}, func(f *fleet) {
		const downtime = 2 * sec
		locks, s := f.hold("job", 2), f.primary.Load()
		time.Sleep(4 * sec)
		s.Kill()
		time.AfterFunc(downtime, s.Restart)
		// A new process that is the first on an empty server is a known failure, so the rival comes a little later.
		lost := f.contest("job", locks, downtime+sec)
		if f.isWithinCapacity() {
			assert.Zero(f.t, lost)
		}
	})
}
