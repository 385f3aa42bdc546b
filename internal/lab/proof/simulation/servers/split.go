package servers

import (
	"slices"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// split is a network split that drops packets between servers, and closes no connection.
type split struct {
	began  time.Time
	cutOff []*Server

	// silent has the replicas that each primary still lists, although they are on the other side.
	silent map[*Server][]silentReplica

	nodeTimeout time.Duration
	pingedAt    map[*Server]time.Time // The other side of a Cluster has sent this member the first ping that gets no reply.
}

// Split cuts some servers off from all others until Heal. nodeTimeout is the cluster-node-timeout of a Cluster.
func (site *Site) Split(d world.Dice, nodeTimeout time.Duration, cutOff ...*Server) {
	sp := &split{
		began: time.Now(), cutOff: cutOff, silent: map[*Server][]silentReplica{},
		nodeTimeout: nodeTimeout, pingedAt: map[*Server]time.Time{},
	}
	site.split = sp
	var others []*Server
	for _, s := range site.all {
		// A member is pinged at the latest when it has been quiet for half of the timeout.
		sp.pingedAt[s] = sp.began.Add(d.UpTo(nodeTimeout / 2))
		if !slices.Contains(cutOff, s) {
			others = append(others, s)
		}
		if s.link != nil && !s.reaches(s.primary) {
			sp.silent[s.primary] = append(sp.silent[s.primary], silentReplica{s.ip, s.link.acked, sp.began})
			s.link = nil
		}
	}
	// And each second, one of them is pinged anyway.
	sp.pingedAt[world.Pick(d, others...)] = sp.began.Add(d.UpTo(time.Second))
}

// Heal ends the split.
func (site *Site) Heal() {
	site.split = nil
	for _, s := range site.all {
		s.sync()
	}
}

func (s *Server) reaches(other *Server) bool {
	sp := s.site.split
	return sp == nil || slices.Contains(sp.cutOff, s) == slices.Contains(sp.cutOff, other)
}

// pingTo returns when s has sent another member a ping that has no reply yet, in Unix milliseconds or as 0, and whether that
// has timed out.
func (s *Server) pingTo(other *Server) (sentAt int64, timedOut bool) {
	sp := s.site.split
	if s.reaches(other) || time.Now().Before(sp.pingedAt[other]) {
		return 0, false
	}
	return sp.pingedAt[other].UnixMilli(), time.Since(sp.pingedAt[other]) > sp.nodeTimeout
}

// isInMinority reports whether a member has marked most primaries as failed, so that it refuses commands.
func (s *Server) isInMinority() bool {
	if s.site.split == nil {
		return false
	}
	voters, failed := 0, 0
	for _, other := range s.site.all {
		if slices.ContainsFunc(s.member.layout, func(r slotRange) bool { return r.owner == other }) {
			_, timedOut := s.pingTo(other)
			voters, failed = voters+1, failed+bit(timedOut)
		}
	}
	return 2*failed > voters
}
