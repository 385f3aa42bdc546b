package simulation

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// This file plays histories, on virtual time, in which the pods of Sentinels and replicas are replaced. The new ones have other
// addresses and IDs, and the primary goes on listing the former ones. It stays the primary, so it must never count as isolated.

// falseAlarm is a finding in any history with Sentinel, and has no excuse.
const falseAlarm judge.Kind = "a primary is isolated while two Sentinels reach it"

func TestRollouts(t *testing.T) {
	playSeeds(t, *splitSeeds, func(seed int64) result { return simulate(t, seed, mutation{scene: rolloutScene, withoutBursts: true}) })
}

var rolloutScene = &scene{(*history).rollOut, []topology{sentinel}}

// A pod is a Sentinel or a replica, with the steps that replace it.
type pod struct {
	stop           func()
	startSuccessor func()
}

// rollOut replaces all Sentinels and all replicas, in any order or side by side. Then a node with one of each is lost.
func (h *history) rollOut(d world.Dice) {
	defer h.judge.Trouble()()
	sh := h.shards[0]
	var sentinels, replicas []pod
	for i := range h.sentinels {
		sentinels = append(sentinels, h.sentinelPod(i))
	}
	for _, r := range sh.primary.Replicas() {
		replicas = append(replicas, h.replicaPod(r, d.OneIn(3)))
	}
	h.contend(d, 20*sec)
	time.Sleep(max(h.planRollout(d, "sentinels", sentinels), h.planRollout(d, "replicas", replicas)) + sec + d.UpTo(8*sec))

	h.fault("node")
	node := []pod{h.sentinelPod(d.IntN(len(h.sentinels))), h.replicaPod(world.Pick(d, sh.primary.Replicas()...), d.OneIn(3))}
	for _, p := range node {
		p.stop()
	}
	h.contend(d, 20*sec)
	time.Sleep(d.Between(3*sec, 15*sec))
	for _, p := range node {
		p.startSuccessor()
	}
}

// planRollout schedules the replacement of some pods, one by one or all at once, with or without surge. It returns the time
// until the last step.
func (h *history) planRollout(d world.Dice, name string, pods []pod) (length time.Duration) {
	allAtOnce, surge := d.OneIn(3), d.OneIn(2)
	h.fault(name, ":allAtOnce=", allAtOnce, ",surge=", surge)
	maxGap := 8 * sec
	if allAtOnce && !surge {
		maxGap = 3 * sec // A longer time without any Sentinel looks like a split.
	}
	at := d.UpTo(sec, 20*sec)
	for _, p := range pods {
		first, second := p.stop, p.startSuccessor
		if surge {
			first, second = second, first
		}
		gap := d.Between(100*ms, maxGap)
		h.later(at, first)
		h.later(at+gap, second)
		length = max(length, at+gap)
		if !allAtOnce {
			at += gap + d.Between(sec, 4*sec)
		}
	}
	return length
}

// sentinelPod returns one of the Sentinels. Clients reach its successor by the address that they know, as by a DNS name.
func (h *history) sentinelPod(i int) pod {
	old := h.sentinels[i]
	return pod{
		stop: func() {
			old.Vanish()
			// A client waits for the Sentinel that it has chosen, however soon that has a successor.
			h.vanishedSentinels = append(h.vanishedSentinels, world.FromNow(refusalTime))
		},
		startSuccessor: func() {
			h.sentinels[i] = h.shards[0].primary.StartSentinel()
			h.Route(old.Addr(), func() world.Server { return h.sentinels[i] })
		},
	}
}

// replicaPod returns a replica that either vanishes, or closes its connection when it stops.
func (h *history) replicaPod(old *servers.Server, closes bool) pod {
	sh := h.shards[0]
	return pod{
		stop: func() {
			sh.servers = slices.DeleteFunc(sh.servers, func(s *servers.Server) bool { return s == old })
			leavesAt := time.Now()
			if closes {
				old.Stop(world.Killed)
			} else {
				old.Vanish()
				leavesAt = leavesAt.Add(servers.ReplTimeout)
			}
			h.replicasLeft = append(h.replicasLeft, world.Span{From: leavesAt, To: leavesAt})
		},
		startSuccessor: func() { sh.servers = append(sh.servers, sh.primary.StartReplica()) },
	}
}

// fleetMissesAReplica holds if a holder in a large fleet has given up its lock because a replica has left, which may have been
// promoted, and a vanished Sentinel has held up its dials.
func (i incident) fleetMissesAReplica() bool {
	// A Locker looks for a successor for this long after a replica has left.
	lately := world.Before(i.At, 12*sec+grace)
	dialsWereDelayed := world.Before(i.At, grace).Meets(i.vanishedSentinels...)
	return i.peers >= minLargeFleet && i.blamesFleet() && lately.Meets(i.replicasLeft...) && dialsWereDelayed
}

func TestExcuseOfAFleetThatMissesAReplica(t *testing.T) {
	inRollout := func(change func(*incident)) func(*incident, *judge.Hold) {
		return func(i *incident, _ *judge.Hold) {
			i.peers, i.replicasLeft = minLargeFleet, []world.Span{world.Before(i.At.Add(-5*sec), 0)}
			i.vanishedSentinels = []world.Span{world.Before(i.At, 5*sec)}
			change(i)
		}
	}
	checkExcuse(t, incident.fleetMissesAReplica, judge.Lost, "the Locker cannot find out within the grace period", map[string]excuseRow{
		"both come together":          {inRollout(func(*incident) {}), true},
		"the fleet is small":          {inRollout(func(i *incident) { i.peers = minLargeFleet - 1 }), false},
		"no replica has left":         {inRollout(func(i *incident) { i.replicasLeft = nil }), false},
		"all Sentinels reply":         {inRollout(func(i *incident) { i.vanishedSentinels = nil }), false},
		"the loss has another reason": {inRollout(func(i *incident) { i.Detail = "the primary is isolated" }), false},
	})
}

// alarmLog is the log of a process that uses Sentinel. It judges each warning that the primary is isolated.
type alarmLog struct {
	slog.Handler
	h    *history
	host *world.Host
}

func (alarmLog) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelWarn }

func (l alarmLog) Handle(_ context.Context, r slog.Record) error {
	if strings.Contains(r.Message, "is isolated") && l.h.primaryHasTwoSentinels() {
		l.h.judge.Report(falseAlarm, "", l.host.Name)
	}
	return nil
}

// primaryHasTwoSentinels reports whether two Sentinels reach the first primary, and no verdict from a split can be left.
func (h *history) primaryHasTwoSentinels() bool {
	// Lockers share a verdict for a second, and the reply may be held back for a moment more.
	splitIsRecent := h.split != nil && world.Before(time.Now(), 2*sec).Meets(world.Span{From: h.split.To, To: h.split.To.Add(ms)})
	return !splitIsRecent && h.reigns[0].server.LiveSentinels() >= 2
}
