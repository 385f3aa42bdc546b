package simulation

import (
	"flag"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/fleet"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
	"github.com/holdfast-go/holdfast/lua"
)

// This file plays a backlog of calls with WithPermit through the usual faults, on virtual time. The judge sees each permit as a
// lock, so it finds a limit that is exceeded, a call that outlasts its wait or is never served, and a permit that is left behind.

var permitSeeds = flag.Int64("permit-seeds", 6, "how many histories of each store have calls with permits")

const allTenants = "k"

// openStudio makes all workers of a fleet run jobs with a permit of their tenant, and one of two for all tenants. For about
// length, further jobs arrive faster than they can run, and holders are killed.
func openStudio(w *world.World, f *fleet.Fleet, ttl, length time.Duration) {
	d, overall := w.Dice.Fork(), fleet.Permit{Key: allTenants, Share: judge.Half}
	opts := world.Pick(d, nil, nil, []holdfast.Option{holdfast.WithMaxWaiters(4)})
	opts = append(opts, holdfast.WithFencing())
	f.TTL, f.Tasks, f.Duties = ttl, nil, nil
	var doomed []fleet.Task
	for _, tenant := range []fleet.Permit{{Key: "big", Share: judge.Half}, {Key: "small", Share: judge.Whole}} {
		habit := fleet.Habit{
			Keys: []string{tenant.Key + "1", tenant.Key + "2", tenant.Key + "3", tenant.Key + "4"}, Share: judge.Whole, Options: opts,
			Waits: []time.Duration{0, sec, 3 * sec, judge.Forever, judge.Forever}, Lengths: []time.Duration{10 * ms, 400 * ms, 2 * sec},
		}.WithPermits(tenant, overall)
		impatient := habit.Canceling()
		impatient.Waits = []time.Duration{200 * ms, sec, 3 * sec}
		f.Tasks, doomed = append(f.Tasks, habit.Run, habit.Run, impatient.Run), append(doomed, habit.Dying().Run)
	}

	callers, until := d.Fork(), time.Now().Add(length)
	w.Every(300*ms, func() {
		p := f.Pick(callers)
		if p != nil && time.Now().Before(until) {
			p.Run(callers.Fork(), world.Pick(callers, f.Tasks...))
		}
	})
	for at := d.Between(500*ms, 2*sec); at < length; at += d.Between(ttl, 3*ttl) {
		own := d.Fork()
		w.After(at, func() {
			isOpen := f.Pick(own) != nil
			if isOpen {
				f.StartFor(own, world.Pick(own, doomed...))
			}
		})
	}
}

// simulatePermits plays a studio on one Redis, whose scripts m may change.
func simulatePermits(t *testing.T, seed int64, m mutation) result {
	m.withoutBursts = true
	m.concerns = func(h *history) bool {
		openStudio(h.World, h.fleet, world.Pick(h.Dice, 2*sec, 5*sec, 10*sec), 15*sec)
		return true
	}
	return simulate(t, seed, m)
}

// permits is the scene of a studio on a majority.
func (h *majorityHistory) permits(d world.Dice) {
	h.scene = "permits"
	openStudio(h.World, h.fleet, world.Pick(d, 2*sec, 4*sec), 6*sec)
	h.deployAndInjectFaults(d)
}

func TestPermits(t *testing.T) {
	playSeeds(t, *permitSeeds, func(seed int64) result { return simulatePermits(t, seed, mutation{}) })
}

func TestMajorityPermits(t *testing.T) {
	playSeeds(t, *permitSeeds, func(seed int64) result { return simulateMajorityScene(t, seed, nil, (*majorityHistory).permits) })
}

// The judge notices it if a semaphore admits one holder too many. So the backlog does press on the limits.
func TestPermitMutation(t *testing.T) {
	const fits = "return taken + places <= smallest"
	require.Contains(t, lua.Enter, fits)
	caught := false
	for seed := int64(1); seed <= 20 && !caught; seed++ {
		r := simulatePermits(t, seed, mutation{script: lua.Enter, old: fits, wrong: fits + " + 1"})
		caught = r.verdicts[verdict{kind: judge.TwoHolders}]
	}
	require.True(t, caught)
}
