package simulation

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/fleet"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// This file says when a majority owes the promises of promises_test.go: to a healthy process, while a majority of the
// servers is healthy. It runs on virtual time.

func (h *majorityHistory) lockServers() []*servers.Server { return h.servers }

func (h *majorityHistory) serves(host *world.Host, key string, during world.Span) bool {
	return !h.isDisturbed(host, during) && h.hasHealthyMajority(host, key, during)
}

// isDisturbed reports whether a process was sick in a span, or the whole network slow.
func (h *majorityHistory) isDisturbed(host *world.Host, during world.Span) bool {
	return during.Meets(h.health.processes[host]...) || during.Meets(h.health.slow...)
}

// mayHang reports whether a server may have left requests of a process unanswered in a span.
func (h *majorityHistory) mayHang(l link, during world.Span) bool {
	return during.Meets(h.health.servers[l.server]...) || during.Meets(h.health.links[l]...)
}

func (h *majorityHistory) couldDelete(p *fleet.Process, s *servers.Server, during world.Span) bool {
	return !during.Meets(h.failures(link{p.Host, s})...) && !during.Meets(h.health.processes[p.Host]...)
}

// keepsReleases is false, because a release has succeeded even if a minority has missed it.
func (h *majorityHistory) keepsReleases(time.Time) bool { return false }

func (h *majorityHistory) couldGrant(c *judge.Call, during world.Span) bool {
	// The timeout includes "the time to connect", and the first call "waits up to 100 ms for the other servers".
	first := h.judge.CallsBy(c.Host)[0]
	if c.From.Sub(first.From) < settling || h.isDisturbed(c.Host, during) {
		return false
	}
	var tooFar []*servers.Server
	for _, s := range h.servers {
		// "A server that hangs causes a single delay."
		if c.Err == nil && h.mayHang(link{c.Host, s}, during) {
			return false
		}

		// "If Redis is far away, allow at least ten times the round-trip time." A round trip is up to four distances.
		// A single attempt ends with the timeout for a reply, which a very distant server can miss.
		hadTime := c.To.Sub(c.From) >= 40*s.Distance() || (c.Err != nil && c.Wait == 0 && s.Distance() <= farDistance)
		if !hadTime {
			tooFar = append(tooFar, s)
		}
	}
	return h.hasHealthyMajority(c.Host, c.Key, during, tooFar...)
}

func (h *majorityHistory) mayOverrun(*judge.Call) bool { return false }

// checkSilence is told of each command. An idle process only cleans up, for a TTL: where a request of one of its calls has
// run, or where it cannot know that.
func (h *majorityHistory) checkSilence(s *servers.Server, from *world.Host, name string, args []string, ran bool) {
	owner := ""
	if at := slices.IndexFunc(args, func(arg string) bool { return strings.HasPrefix(arg, from.Name+"/") }); at >= 0 {
		owner = baseOf(args[at])
	}
	if ran {
		h.health.ran[vote{s, owner}] = true
	}

	// A Locker counts the clients of a server, and "regularly checks that an idle subscription still works".
	isUpkeep := name == "INFO" || name == "SUBSCRIBE"
	if isUpkeep || !h.judge.IsIdle(from, world.Before(time.Now(), settling)) || !processOf(h.fleet, from.Name+"/").IsServing() {
		return
	}
	hasRun := owner == "" || h.health.ran[vote{s, owner}]
	cleansUp := hasRun && !h.judge.IsIdle(from, world.Before(time.Now(), h.fleet.TTL+2*settling))
	lately := world.Before(time.Now(), h.fleet.TTL+10*sec)

	// The reply of a very distant server can come too late as well.
	cannotKnow := h.mayHang(link{from, s}, lately) || s.Distance() > farDistance
	if !cleansUp && !cannotKnow && h.serves(from, "", lately) {
		h.judge.Report(noisy, "", fmt.Sprint(from.Name, " sends ", name, " ", owner, " to ", s))
	}
}
