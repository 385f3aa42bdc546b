package servers

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// This file has what a primary shows of the replicas and Sentinels that have fallen silent without closing their connections.

// ReplTimeout is how long a primary lists a replica that has vanished. A Sentinel stays listed for longer than a history lasts.
const ReplTimeout = time.Minute

type silentReplica struct {
	ip    string
	acked int64
	since time.Time
}

// Vanish ends a replica or a Sentinel as the loss of its pod does, so that the primary goes on listing its connection.
func (s *Server) Vanish() {
	if s.link != nil {
		s.primary.vanishedReplicas = append(s.primary.vanishedReplicas, silentReplica{s.ip, s.link.acked, time.Now()})
	}
	s.Stop(world.Vanished)
}

// secondsSince counts as Redis does, on a clock of whole seconds.
func secondsSince(t time.Time) int64 { return time.Now().Unix() - t.Unix() }

// silentReplicas returns those that s lists in INFO beside its Replicas.
func (s *Server) silentReplicas() []silentReplica {
	silent := slices.DeleteFunc(slices.Clone(s.vanishedReplicas), func(r silentReplica) bool { return time.Since(r.since) >= ReplTimeout })
	if s.site.split == nil {
		return silent
	}
	return append(silent, s.site.split.silent[s]...)
}

// silentSeconds returns for how long s has heard nothing from another server.
func (s *Server) silentSeconds(other *Server) (seconds int64) {
	if other.IsDown() {
		seconds = secondsSince(other.stoppedAt)
	}
	if !s.reaches(other) {
		seconds = max(seconds, secondsSince(s.site.split.began))
	}
	return seconds
}

// sentinelClients returns the lines of CLIENT LIST that a Locker reads.
func (s *Server) sentinelClients() string {
	var b strings.Builder
	for _, other := range s.site.all {
		if other.named != nil && other.state != world.Killed {
			fmt.Fprintf(&b, "addr=%s:40000 name=sentinel-%s-cmd idle=%d\n", other.ip, other.Name, s.silentSeconds(other))
		}
	}
	return b.String()
}

// LiveSentinels returns how many Sentinels run and reach s.
func (s *Server) LiveSentinels() (n int) {
	for _, other := range s.site.all {
		n += bit(other.named != nil && !other.IsDown() && s.reaches(other))
	}
	return n
}
