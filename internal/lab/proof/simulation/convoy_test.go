package simulation

import (
	"flag"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/fleet"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
	"github.com/holdfast-go/holdfast/lua"
)

// This file plays calls for several keys beside holders that are killed, so that the usual faults hit calls which have
// stepped back. It runs on virtual time.

var convoySeeds = flag.Int64("convoy-seeds", 6, "how many histories of each store have calls for several keys beside killed holders")

// openBank makes all workers of a fleet lock up to three of four accounts. For about length, further such calls arrive
// whether or not the earlier ones have returned, and holders are killed.
func openBank(w *world.World, f *fleet.Fleet, ttl, length time.Duration) {
	d, accounts := w.Dice.Fork(), []string{"j", "k", "k2", "k3"}
	opts := world.Pick(d, nil, nil, []holdfast.Option{holdfast.WithMaxWaiters(4)})
	opts = append(opts, holdfast.WithFencing())
	habit := fleet.Habit{
		Keys: accounts, Share: judge.Whole, Options: opts,
		Waits: []time.Duration{sec, 3 * sec, 20 * sec, judge.Forever}, Lengths: []time.Duration{10 * ms, 10 * ms, 50 * ms, 400 * ms},
	}.UpToKeys(3)
	impatient := habit.Canceling()
	impatient.Waits = []time.Duration{200 * ms, sec, 3 * sec}
	f.TTL, f.Tasks, f.Duties = ttl, []fleet.Task{habit.Run, habit.Run, impatient.Run}, nil

	callers, until := d.Fork(), time.Now().Add(length)
	w.Every(300*ms, func() {
		p := f.Pick(callers)
		if p != nil && time.Now().Before(until) {
			p.Run(callers.Fork(), world.Pick(callers, f.Tasks...))
		}
	})
	for at := d.Between(500*ms, 2*sec); at < length; at += d.Between(ttl/2, 2*ttl) {
		own, doomed := d.Fork(), fleet.Hold(world.Pick(d, accounts[1:]...), judge.Whole, time.Minute, 10*ms, holdfast.WithFencing()).Dying()
		w.After(at, func() {
			isOpen := f.Pick(own) != nil
			if isOpen {
				f.StartFor(own, doomed.Run)
			}
		})
	}
}

// simulateConvoys plays a bank on one Redis, whose scripts m may change.
func simulateConvoys(t *testing.T, seed int64, m mutation) result {
	m.withoutBursts = true
	m.concerns = func(h *history) bool {
		openBank(h.World, h.fleet, world.Pick(h.Dice, 2*sec, 5*sec, 10*sec), 15*sec)
		return true
	}
	return simulate(t, seed, m)
}

// convoys is the scene of a bank on a majority.
func (h *majorityHistory) convoys(d world.Dice) {
	h.scene = "convoys"
	openBank(h.World, h.fleet, world.Pick(d, 2*sec, 4*sec), 6*sec)
	h.deployAndInjectFaults(d)
}

func TestConvoys(t *testing.T) {
	playSeeds(t, *convoySeeds, func(seed int64) result { return simulateConvoys(t, seed, mutation{}) })
}

func TestMajorityConvoys(t *testing.T) {
	playSeeds(t, *convoySeeds, func(seed int64) result { return simulateMajorityScene(t, seed, nil, (*majorityHistory).convoys) })
}

// The judge notices it if a call that has stepped back deletes the holder's key. So the histories do have such calls.
func TestConvoyMutations(t *testing.T) {
	const onOneRedis, onMajority = "ticket = now - age", "local function drawTicket(tail)"
	require.Contains(t, lua.Wait, onOneRedis)
	require.Contains(t, lua.Stand(0), onMajority)
	for store, play := range map[string]func(seed int64) result{
		"one Redis": func(seed int64) result {
			return simulateConvoys(t, seed, mutation{script: lua.Wait, old: onOneRedis, wrong: onOneRedis + " redis.call('DEL', K)"})
		},
		"a majority": func(seed int64) result {
			wrong := strings.NewReplacer(onMajority, onMajority+" if age > 0 then redis.call('DEL', KEYS[1]) end")
			return simulateMajorityScene(t, seed, wrong.Replace, (*majorityHistory).convoys)
		},
	} {
		caught := false
		for seed := int64(1); seed <= 100 && !caught; seed++ {
			caught = play(seed).verdicts[verdict{kind: judge.TwoHolders}]
		}
		require.True(t, caught, store)
	}
}
