package simulation

import (
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/fleet"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// This file says when one Redis owes the promises of promises_test.go: before the first fault, and once it has recovered
// from the last. It runs on virtual time.

// silentAfter is when an idle Locker must be silent. Its cleanup "checks again after 1, 2 and 4 s", and it "keeps checking for
// 15 s after it last used the server".
const silentAfter = 7*sec + 15*sec + 2*settling

func (h *history) lockServers() (primaries []*servers.Server) {
	for _, sh := range h.shards {
		primaries = append(primaries, sh.primary)
	}
	return primaries
}

func (h *history) serves(host *world.Host, _ string, during world.Span) bool {
	// A connection that has gone silent shows that only when it is next used.
	hasSilentConns := world.Span{From: h.Began, To: during.To}.Meets(h.silences[host]...)
	return h.judge.WasCalm(during) && !hasSilentConns
}

func (h *history) couldDelete(p *fleet.Process, _ *servers.Server, during world.Span) bool {
	return h.serves(p.Host, "", during)
}

func (h *history) keepsReleases(since time.Time) bool {
	return !h.changedWithin(world.Span{From: since, To: time.Now()})
}

func (h *history) couldGrant(c *judge.Call, during world.Span) bool {
	// A new connection logs in, identifies its server and loads a script, with a round trip for each.
	needed := max(100*ms, 80*h.shardOf(c.Key).primary.Distance())
	hadTime := c.To.Sub(c.From) >= needed || (c.Err != nil && c.Wait == 0)

	// In a fleet that is too large, any dial can give a Locker a deadline. It then "asks for a lock only if a third of a
	// grace period remains to find a successor".
	if !hadTime || h.peers > maxLargeFleet || !h.serves(c.Host, c.Key, during) || h.meetsGrace(during) {
		return false
	}

	// A key that should have been gone is a finding of its own.
	return !slices.ContainsFunc(h.lockServers(), func(s *servers.Server) bool { return during.Meets(h.promises.leftovers[lockCopy{s, c.Key}]...) })
}

func (h *history) mayOverrun(c *judge.Call) bool {
	overrun := c.To.Sub(c.From) - c.Limit

	// A call "waits even beyond its WithWait, provided that the period ends while TryAcquire would still wait". The grace
	// period ends a little later for a process than on the server.
	if c.Wait > 0 && h.meetsGrace(world.Span{From: c.From.Add(-settling), To: c.To}) {
		return overrun <= 5*sec
	}

	// Beside an unresponsive Sentinel, "if a replica has just disconnected too, a call can outlast its WithWait by several seconds".
	// A promotion disconnects a replica.
	sentinelIsSilent := c.Meets(slices.Concat(h.frozenSentinels, h.vanishedSentinels)...)
	isCutOff := func(away world.Span) bool { return c.Meets(away) && !slices.Contains(c.Host.Pauses, away) }
	isCutOffFromSentinels := h.topology == sentinel && slices.ContainsFunc(c.Host.Away, isCutOff)
	if (sentinelIsSilent || isCutOffFromSentinels) && h.changedWithin(world.Before(c.From, refusalTime)) {
		return overrun <= 3*sec+100*ms
	}

	// During a fault, a call "can return about a second after its time limit, or three with a wrapped client".
	allowed := sec
	if h.wrapped {
		allowed = 3 * sec
	}
	return overrun <= allowed+100*ms && !h.judge.WasCalm(c.Span)
}

func (h *history) meetsGrace(during world.Span) bool {
	return slices.ContainsFunc(h.reigns, func(r *reign) bool { return r.grace.To.After(r.grace.From) && during.Meets(r.grace) })
}

// checkSilence is told of each command. The client's own traffic with the Sentinels does not count.
func (h *history) checkSilence(s *servers.Server, from *world.Host, name string, _ []string, _ bool) {
	lately := world.Before(time.Now(), silentAfter)
	if !h.judge.IsIdle(from, lately) || slices.Contains(h.sentinels, s) {
		return
	}
	// "On a Cluster, an idle Locker may keep checking nodes for about two minutes after one has failed."
	checksFailed := h.topology == cluster && h.changedWithin(world.Before(lately.From, 2*time.Minute))
	if !checksFailed && h.process(from.Name+"/").IsServing() && h.serves(from, "", lately) {
		h.judge.Report(noisy, "", from.Name+" sends "+name+" to "+s.Name)
	}
}
