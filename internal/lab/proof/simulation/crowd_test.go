package simulation

import (
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
)

// This file draws who else uses the servers of a history. They show in INFO and in the primary's record, and cause no load.

// These are the smallest and the largest fleet that is large, but not too large for the default grace period.
const (
	minLargeFleet = 50
	maxLargeFleet = 600
)

// drawOthers gives half of the seeds a crowd. In a quarter of those, some of its connections belong to peers: Lockers that
// count themselves with those of the history, and take no locks.
func drawOthers(seed int64) (crowd servers.Crowd, peers int) {
	// With a stream of its own, a seed has the same deployment and faults with and without a crowd.
	d := world.Dice{Rand: rand.New(rand.NewPCG(uint64(seed), 2))}
	if d.OneIn(2) {
		return servers.Crowd{}, 0
	}
	// With the smallest crowd, the history's own connections decide whether a server has many.
	crowd = servers.Crowd{Open: world.Pick(d, 40, 100, 700, 3000, 3000), PerSecond: world.Pick(d, 0, 10, 60, 100)}
	if d.OneIn(4) {
		peers = world.Pick(d, minLargeFleet, 200, 550, 700, 1200, 3000)
	}
	crowd.Open = max(crowd.Open, peers)
	return crowd, peers
}

// countPeers writes the peers into a record that a Locker has just used, as if they had all counted themselves in its round.
func (h *history) countPeers(s *servers.Server, record string) {
	if h.peers == 0 {
		return
	}
	s.Do("HSET", record, "counted", strconv.Itoa(h.peers))
	if s.Do("HGET", record, "round") == nil {
		s.Do("HSET", record, "round", strconv.FormatInt(time.Now().Add(-s.Behind).UnixMilli(), 10))
	}
}
