package simulation

import (
	"cmp"
	"context"
	"flag"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/fleet"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// This file plays histories, on virtual time, in which the primary gets a successor that some processes cannot see. Mostly a split cuts
// them off together with the primary. It drops packets, and closes no connection. It is no excuse for two holders.

var splitSeeds = flag.Int64("split-seeds", 40, "how many histories with a network split, and how many with a rollout")

func TestSplits(t *testing.T) {
	playSeeds(t, *splitSeeds, func(seed int64) result { return simulate(t, seed, mutation{scene: splitScene, withoutBursts: true}) })
}

// A process that reaches both sides of a split gets no redirect from the former primary, so it has to look for the successor.
func TestProcessOnBothSidesFollowsAClusterFailover(t *testing.T) {
	for seed := range int64(20) {
		require.NoError(t, world.Play(t, seed, world.Trace(*trace), func(w *world.World) {
			h := newHistory(w, seed, mutation{scene: &scene{topologies: []topology{cluster}}, withoutBursts: true})
			h.site.Answered = nil         // The process is none of the judged fleet.
			defer time.Sleep(time.Minute) // What the closed client has begun ends.
			locker, closeClients := h.connect(h.NewHost("p0"), holdfast.WithLogger(slog.New(slog.DiscardHandler)))
			defer closeClients()
			defer locker.Close()
			do := func() error {
				defer time.Sleep(100 * ms)
				return locker.Do(context.Background(), splitKey, func(context.Context) error { return nil }, holdfast.WithWait(200*ms))
			}
			for time.Since(w.Began) < 15*sec {
				assert.NoError(t, do(), "seed %d", seed)
			}
			h.site.Answered = func(_ *servers.Server, _ *world.Host, name string, _ []string, _ bool) {
				assert.NotEqual(t, "CLUSTER", name, "seed %d: the layout is loaded on a healthy day", seed)
			}
			for range 150 {
				assert.NoError(t, do(), "seed %d", seed)
			}
			h.site.Answered = nil

			sh := h.shardOf(splitKey)
			old, next := sh.primary, sh.primary.Replicas()[0]
			h.split = &networkSplit{servers: []*servers.Server{old}}
			h.site.Split(w.Dice, 5*sec, old)
			for promotion := time.Now().Add(9 * sec); time.Now().Before(promotion); {
				_ = do() // It succeeds at first.
			}
			assert.ErrorContains(t, do(), "is isolated", "seed %d", seed)
			next.HearOfFailover(old, next)
			next.Promote()
			h.beginReign(sh, next, byPromotion)
			h.announceOnSide(false, old, next)

			promotedAt, err := time.Now(), do()
			for err != nil && time.Since(promotedAt) < grace+4*sec {
				err = do()
			}
			assert.NoError(t, err, "seed %d", seed)
		}))
	}
}

// A scene is the only fault of a history, and the deployments that it can strike.
type scene struct {
	fault      func(*history, world.Dice)
	topologies []topology
}

var (
	splitScene  = &scene{(*history).splitNetwork, []topology{sentinel, cluster}}
	freezeScene = &scene{(*history).freezeWithSentinel, []topology{sentinel}}
)

// freezeWithSentinel freezes a Sentinel and the primary, whose replica lacks a new lock, and fails over as soon as the manual's
// settings allow. Random faults seldom come together like that.
func (h *history) freezeWithSentinel(d world.Dice) {
	defer h.judge.Trouble()()
	sh := h.shardOf(splitKey)
	old, next := sh.primary, sh.primary.Replicas()[0]
	next.Lag()
	h.contend(d, 40*sec)
	time.Sleep(200 * ms)

	h.fault(world.Frozen)
	defer h.outage()()
	defer h.stop(old, world.Frozen)()
	h.stopSentinel(d, world.Frozen)
	time.Sleep(d.Between(5*sec, 6*sec))
	next.Promote()
	h.beginReign(sh, next, byPromotion)
	h.announce(d, sh, old)
	h.later(15*sec, func() { h.comeBack(d, sh, old, servers.Dataset{}) })
}

// contend lets a process hold splitKey for up to length, while another waits for it.
func (h *history) contend(d world.Dice, length time.Duration) {
	if holder := h.fleet.Pick(d); holder != nil {
		holder.Run(d.Fork(), fleet.Hold(splitKey, judge.Whole, 0, length).Run)
		time.Sleep(30 * ms)
		if rival := h.fleet.Pick(d, holder); rival != nil {
			rival.Run(d.Fork(), fleet.Hold(splitKey, judge.Whole, length, 50*ms).Run)
		}
	}
}

// networkSplit is who was cut off from all others, and when.
type networkSplit struct {
	world.Span
	servers []*servers.Server
	hosts   []*world.Host
}

// splitKey is that of a lock which is granted just after the split has begun, so that no replica on the other side has it.
const splitKey = "prize"

// splitNetwork returns when the split has healed. In three of four histories, the other side promotes a replica before.
func (h *history) splitNetwork(d world.Dice) {
	defer h.judge.Trouble()()
	sh := h.shardOf(splitKey)
	old, replicas := sh.primary, sh.primary.Replicas()
	timeout := world.Pick(d, 5*sec, 15*sec)
	// The manual advises a down-after-milliseconds of 5000, which counts from a ping of up to a second ago.
	election := d.Between(4*sec+200*ms, 7*sec)
	if h.topology == cluster {
		election = timeout + d.Between(500*ms, sec) + d.UpTo(ms, timeout/2)
	}
	failsOver, length := !d.OneIn(4), d.UpTo(election)
	if failsOver {
		length = election + d.Between(grace+2*sec, 25*sec)
	}

	h.split = &networkSplit{Span: world.FromNow(length), servers: []*servers.Server{old}}
	if len(replicas) > 1 && d.OneIn(2) {
		h.split.servers = append(h.split.servers, replicas[1])
	}
	if h.topology == sentinel && d.OneIn(2) {
		h.split.servers = append(h.split.servers, h.sentinels[0])
	}
	h.fault("split:", h.split.servers, " for ", length.Round(ms))
	h.site.Split(d, timeout, h.split.servers...)
	holder := h.fleet.Pick(d)
	rival := h.fleet.Pick(d, holder)
	for _, p := range h.fleet.Processes {
		h.chooseSide(p.Host, p == holder || (p != rival && d.OneIn(3)))
	}
	if holder != nil && rival != nil {
		holder.Run(d.Fork(), fleet.Hold(splitKey, judge.Whole, 0, length).Run)
		rival.Run(d.Fork(), fleet.Hold(splitKey, judge.Whole, length, 50*ms).Run)
	}

	endOutage := h.outage()
	if failsOver {
		time.Sleep(election)
		replicas[0].HearOfFailover(old, replicas[0])
		replicas[0].Promote()
		h.beginReign(sh, replicas[0], byPromotion)
		h.announceOnSide(false, old, sh.primary)
		endOutage()
	}
	time.Sleep(time.Until(h.split.To))
	h.Logf("the split heals")
	h.site.Heal()
	if !failsOver {
		endOutage()
		return
	}
	h.announceOnSide(true, old, sh.primary)
	if h.topology == cluster {
		h.demote(sh, old)
		return
	}
	h.later(d.Between(8*sec, 11*sec), func() { h.demote(sh, old) })
}

// chooseSide cuts a host off from the servers on the other side, for the rest of the split.
func (h *history) chooseSide(host *world.Host, withPrimary bool) {
	if withPrimary {
		h.Logf("%s is cut off with the primary", host.Name)
		h.split.hosts = append(h.split.hosts, host)
	}
	for _, s := range slices.Concat(h.allServers(), h.sentinels) {
		if slices.Contains(h.split.servers, s) != withPrimary {
			host.CutOffFrom(s, time.Until(h.split.To))
		}
	}
}

// announceOnSide tells the servers on one side of the split that next has replaced old.
func (h *history) announceOnSide(cutOff bool, old, next *servers.Server) {
	for _, s := range slices.Concat(h.allServers(), h.sentinels) {
		switch {
		case s == old, slices.Contains(h.split.servers, s) != cutOff:
		case slices.Contains(h.sentinels, s):
			s.Announce(old, next)
		default:
			s.HearOfFailover(old, next)
			if s.Primary() == old {
				s.Follow(next)
			}
		}
	}
}

// isCutOffWithPrimary reports whether a host was on the side of the primary in a split that has begun before the finding.
func (i incident) isCutOffWithPrimary(host *world.Host) bool {
	return i.split != nil && i.split.From.Before(i.At) && slices.Contains(i.split.hosts, host)
}

// confirmationTime is how long a Locker takes to see that a write has reached the replicas. They confirm it within a second,
// and the Locker needs two checks to see that.
const confirmationTime = 3 * sec

// confirmedAt returns when the holder knows that the replicas have its lock, unless a fault comes first. With Sentinel, a Locker
// takes no confirmation in its first grace period on a primary, because a replica may have been promoted before it came.
func (i incident) confirmedAt() time.Time {
	hold := i.Holds[0]
	from := hold.From
	if settledAt := i.grantOf(hold).reign.arrivals[hold.Host].Add(grace); i.topology == sentinel && settledAt.After(from) {
		from = settledAt
	}
	return from.Add(confirmationTime)
}

// holderIsIsolated holds for a lock that was lost in a split or at its end. The replicas must not have confirmed it in time, or
// the split must have lasted for so long that their copy may expire.
func (i incident) holderIsIsolated() bool {
	hold := i.Holds[0]
	if !i.isCutOffWithPrimary(hold.Host) || hold.From.After(i.split.To) || i.At.After(i.split.To.Add(refusalTime)) {
		return false
	}
	unconfirmed := i.confirmedAt().After(i.split.From)
	mayExpire := i.At.Sub(i.split.From) > hold.TTL/2-confirmationTime
	saysSo := strings.Contains(i.Detail, "is isolated")
	foundByRelease := hold.Err == nil && i.At.Before(i.split.To)
	return (saysSo && (unconfirmed || mayExpire)) || (foundByRelease && unconfirmed) || i.successorLacksLock()
}

// releaseIsCutOff holds if a split has held up a release, in a process that was cut off with the primary of another shard.
func (i incident) releaseIsCutOff() bool {
	hold := i.Holds[0]
	hasSucceeded := hold.Err == nil && i.released[hold.Lock.Owner()]
	return i.isBeyondTheSplit() && hasSucceeded && i.split.Meets(world.Span{From: hold.To, To: i.At})
}

// isBeyondTheSplit reports whether a split has cut the holder off together with the primary of another shard than its lock's.
func (i incident) isBeyondTheSplit() bool {
	return i.isCutOffWithPrimary(i.Holds[0].Host) && i.shardOf(i.Key) != i.shardOf(splitKey)
}

// writerIsIsolated holds if the earlier holder was cut off with the primary, and so could not repeat its writes on the successor.
// What it has written before the split must have reached the successor.
func (i incident) writerIsIsolated() bool {
	if i.Kind == judge.Stuck {
		return slices.ContainsFunc(strings.Fields(i.Detail), func(owner string) bool { return i.isCutOffWithPrimary(i.process(owner).Host) })
	}
	hold := i.Holds[0]
	if !i.isCutOffWithPrimary(hold.Host) || len(i.successors) == 0 {
		return false
	}

	// A token is drawn with the grant. The record of a tick and a minimum hold are written with the release.
	writtenAt := cmp.Or(hold.ReleasedAt, i.At)
	if i.Kind == judge.StaleToken {
		writtenAt = hold.From
	}
	return writtenAt.After(i.split.From.Add(-confirmationTime))
}
