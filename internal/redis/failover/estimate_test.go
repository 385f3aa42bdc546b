package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

func counted(at clock.Instant, open int, accepted int64) headcount {
	return headcount{wire.ClientCounts{Open: open, Accepted: accepted}, at}
}

func TestEstimate(t *testing.T) {
	// More connections than 32 bits can count were accepted before each row begins.
	const before = 1 << 40
	var (
		young    = estimate{size: 1000, latest: counted(ago(12*sec), 1000, before)}
		measured = estimate{size: 300, measured: true, latest: young.latest}
		idleFew  = estimate{size: 12, measured: true, latest: counted(ago(time.Hour), 1000, before)}
		idle     = estimate{size: 300, measured: true, latest: counted(ago(time.Hour), 1000, before)}
	)
	for _, c := range []struct {
		name     string
		earlier  estimate
		client   client
		open     int
		accepted int64
		troubled bool
		size     int
		measured bool
	}{
		{"each Locker has dialed once", young, plainClient, 1000, before + 500, false, 500, true},
		{"the others have large pools", young, plainClient, 1000, before + 10, false, 10, true},
		{"a neighbor opens many short connections", young, plainClient, 30, before + 15000, false, 30, true},
		{"nobody has dialed", young, plainClient, 1000, before, false, 1, true},
		{"the server does not tell the open ones", young, plainClient, 0, before + 500, false, 500, true},
		{"its statistics were reset", measured, plainClient, 900, 20, false, 900, false},
		{"it tells nothing any more", measured, plainClient, 0, 0, false, 300, true},

		{"a Cluster's Lockers make no regular dials", young, clusterClient, 800, before, false, 800, false},
		{"nor do those with rueidis", young, rueidisClient, 800, before, false, 800, false},

		{"the dials in trouble do not count", measured, plainClient, 1000, before + 9000, true, 300, true},
		{"nor do the connections that it has broken", young, clusterClient, 5, before, true, 1000, false},

		{"a fleet resumes after a break", idle, plainClient, 1000, before + 500, false, 500, false},
		{"a neighbor has dialed once a second meanwhile", idleFew, plainClient, 1000, before + 3600, false, 12, true},
		{"and many Lockers besides", idleFew, plainClient, 1000, before + 4100, false, 500, false},
		{"this Locker is the first", idle, plainClient, 1000, before + 1, false, 300, true},
	} {
		e, troubledAt := c.earlier, clock.Instant(0)
		if c.troubled {
			troubledAt = ago(sec)
		}
		assert.True(t, e.isDue(defaultTiming, present), c.name)
		e.update(defaultTiming, c.client, counted(present, c.open, c.accepted), troubledAt)
		assert.Equal(t, c.size, e.size, c.name)
		assert.Equal(t, c.measured, e.measured, c.name)
		assert.False(t, e.isDue(defaultTiming, present.Add(11*sec)), c.name)
	}
}

func TestFirstCount(t *testing.T) {
	for _, c := range []struct {
		name            string
		earlier         estimate
		open, inherited int
		accepted        int64
		want            wire.Fleet
	}{
		{"it is an upper bound, which delays no subscription", estimate{}, 3000, 0, 3600, wire.Fleet{Size: 3000}},
		{"so many have dialed all along", estimate{}, 3000, 0, 300 * 800, wire.Fleet{Size: 800, Measured: true, TooLarge: true, Spread: 4 * sec}},
		{"a new member of a Cluster is about to get the clients of the others", estimate{}, 2, 400, 2, wire.Fleet{Size: 400}},
		{
			"the fleet is on its way to a new primary", estimate{size: 1000, measured: true}, 2, 1000, 2,
			wire.Fleet{Size: 1000, Measured: true, TooLarge: true, Spread: 5 * sec},
		},
	} {
		first := counted(present, c.open, c.accepted)
		c.earlier.reset(defaultTiming, plainClient, first, time.Hour, c.inherited)
		c.want.MaxGap = 1400 * ms
		assert.Equal(t, c.want, c.earlier.fleet(defaultTiming), c.name)
		assert.Equal(t, first, c.earlier.latest, "the counts of two servers are never compared")
	}
}

func TestSilentServerIsNotCountedAgain(t *testing.T) {
	var e estimate
	e.reset(defaultTiming, plainClient, counted(ago(time.Hour), 0, 0), time.Hour, 0)
	assert.False(t, e.isDue(defaultTiming, present))
}
