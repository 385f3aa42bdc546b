//go:build unix

package drill

import (
	"strings"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The library's defaults. With the drill's usual TTL a forgotten lease ends before the grace does, so that
// holders would be kept apart even if none of them put its lock back.
const (
	defaultTTL   = 30 * time.Second
	defaultGrace = 3 * time.Second
)

const (
	takingTime = 1500 * time.Millisecond // over which the acquisitions during a fault are spread
	syncLimit  = time.Minute             // Sentinels leave an old primary alone for some 10 s
)

// graceFaults make the servers forget locks that are valid for much longer.
var graceFaults = []fault{
	{name: "planned", text: "planned failover while locks are being taken (TTL 30 s)", kinds: []Kind{sentinel},
		own: true, graced: true, do: (*batch).plannedFailover},
	{name: "failover-missed", text: "the primary is killed, its replica has missed the latest locks (TTL 30 s)", kinds: []Kind{sentinel},
		own: true, graced: true, failover: true, full: true, do: (*batch).failoverMissed},
	{name: "restart-quick", text: "restart without data, faster than a renewal (TTL 30 s)", kinds: []Kind{single, sentinel},
		own: true, graced: true, do: (*batch).restartQuick},
}

// graceControls are the same faults with the grace switched off.
func graceControls() (all []fault) {
	for _, f := range graceFaults {
		f.name, f.text, f.kinds = "control-"+f.name, "no grace, "+f.text, f.kinds[:1]
		f.control, f.shows = graceless, believed
		all = append(all, f)
	}
	return all
}

// plannedFailover is what an operator does before maintenance. The old primary goes on granting locks until its
// clients hear of the new one, which never gets these locks.
func (b *batch) plannedFailover() {
	set, ctx := b.Servers.set, b.t.Context()
	for _, s := range set.Sentinels {
		// Test Sentinels are faster than real ones, which would shorten the time with two primaries. A server
		// without SENTINEL DEBUG has the default periods already.
		_ = s.Admin().Do(ctx, "SENTINEL", "DEBUG", "PING-PERIOD", 1000, "PUBLISH-PERIOD", 2000, "INFO-PERIOD", 10000).Err()
		b.must(s.Admin().Do(ctx, "SENTINEL", "SET", set.MasterName, "failover-timeout", 180000).Err())
	}
	b.begin()
	b.must(set.Sentinels[0].Admin().Do(ctx, "SENTINEL", "FAILOVER", set.MasterName).Err())
	b.takeRest()
	b.awaitRejoin()
}

// failoverMissed cuts the replica off while locks are being taken, and then kills the primary.
func (b *batch) failoverMissed() {
	b.shutOut(b.admin(), isReplica)
	b.takeRest()
	b.failover()
	b.awaitRejoin()
}

// restartQuick restarts the primary under held locks. Most rivals ask only when it is back: a waiter in the queue
// retries later than its holder hears of the loss, which would hide the overlap.
func (b *batch) restartQuick() {
	b.resource.rivalHeldBack.Store(true)
	b.takeRest()
	await(takeLimit, b.hasAll("holder"))
	time.Sleep(b.Pace)
	b.restart(0)
	for _, t := range b.Trials {
		b.resource.giveTurn("rival", t.Key)
	}
	time.Sleep(2 * defaultGrace) // a lock that was not put back has a second holder by then
}

// startTaking starts both workers, and lets each of their Lockers ask for one lock: one that has never seen the old
// server cannot tell a restart from a first start. The other trials wait for takeRest.
func (b *batch) startTaking() {
	b.holder, b.rival = b.start("holder"), b.start("rival")
	first := b.Trials[:lockersFor(b.Trials)]
	for _, t := range first {
		b.resource.giveTurn("holder", t.Key)
	}
	b.awaitRivals(first)
}

// takeRest lets the holder ask for the locks that startTaking has left, one after the other.
func (b *batch) takeRest() {
	rest := b.Trials[lockersFor(b.Trials):]
	for _, t := range rest {
		b.resource.giveTurn("holder", t.Key)
		time.Sleep(takingTime / time.Duration(len(rest)))
	}
}

// awaitRejoin waits until the old primary is a replica, the holder has all locks, and the grace is long over.
// Locks with WithReplicas are not granted before the new primary has a replica.
func (b *batch) awaitRejoin() {
	over := time.After(2 * defaultGrace)
	b.awaitReplica(b.Servers.set.Primary)
	await(takeLimit, b.hasAll("holder"))
	<-over
}

// awaitReplica waits until s is a replica that is in sync.
func (b *batch) awaitReplica(s *redistest.Server) {
	redistest.Eventually(b.t, syncLimit, "a replica is in sync", func() bool {
		return strings.Contains(s.Admin().Info(b.t.Context(), "replication").Val(), "master_link_status:up")
	})
}

// awaitRivals waits until the rival is in the queue of each of these trials.
func (b *batch) awaitRivals(trials []trial) {
	locker := b.ownLocker()
	defer locker.Close()
	for _, t := range trials {
		waiting := false
		await(takeLimit, func() bool {
			info, err := locker.Inspect(b.t.Context(), t.Key)
			waiting = err == nil && len(info.Waiters) > 0
			return waiting
		})
		if !waiting {
			b.t.Fatalf("the rival does not wait for %s", t.Key)
		}
	}
}

// ownLocker returns a Locker for the batch's own process. The caller closes it.
func (b *batch) ownLocker() *holdfast.Locker {
	first := worker{orders: orders{Role: "first", Kind: b.Kind, Servers: b.Servers.addrs(), Master: b.Servers.Master}}
	locker, err := first.open(b.t, []holdfast.Option{holdfast.WithTTL(b.TTL)})
	b.must(err)
	return locker
}

// missedGrace reports whether the holder's process stood still for most of a grace period that ended at that moment.
// Nothing is promised to it then.
func (b *batch) missedGrace(end time.Duration) bool {
	return b.fault.graced && b.holder.stalled(end-defaultGrace, end) > defaultGrace/2
}
