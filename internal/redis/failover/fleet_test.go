package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

func counted(at clock.Instant, open, accepted int) headcount {
	return headcount{wire.ClientCounts{Open: open, Accepted: accepted}, at}
}

func TestEstimate(t *testing.T) {
	// Each row begins with a server that had 1,000 connections 12 s ago, and had accepted 5,000.
	for _, c := range []struct {
		name           string
		client         client
		open, accepted int
		size           int
	}{
		{"each Locker has dialed once", plainClient, 1000, 5500, 500},
		{"the others have large pools", plainClient, 1000, 5010, 10},
		{"a neighbor opens many short connections", plainClient, 30, 20000, 30},
		{"nobody has dialed", plainClient, 1000, 5000, 1},
		{"the server does not tell the open ones", plainClient, 0, 5500, 500},
		{"its statistics were reset", plainClient, 1000, 20, 1000},
		{"it tells nothing any more", plainClient, 0, 0, 1000},
		{"a Cluster's Lockers make no regular dials", clusterClient, 800, 5000, 800},
		{"nor do those with rueidis", rueidisClient, 800, 5000, 800},
	} {
		var e estimate
		e.restart(counted(ago(12*sec), 1000, 5000), 0)
		e.update(defaultTiming, c.client, counted(present, c.open, c.accepted), 0)
		assert.Equal(t, c.size, e.size, c.name)
	}
}

func TestEstimateOverTime(t *testing.T) {
	var e estimate
	now := present
	countAfter := func(d time.Duration, open, accepted int, troubledAt clock.Instant) {
		t.Helper()
		assert.False(t, e.isDue(defaultTiming, plainClient, now.Add(d/3)))
		now = now.Add(d)
		assert.True(t, e.isDue(defaultTiming, plainClient, now))
		e.update(defaultTiming, plainClient, counted(now, open, accepted), troubledAt)
	}

	e.restart(counted(now, 3000, 9000), 0)
	assert.Equal(t, 3000, e.size, "the first count is an upper limit")
	assert.Zero(t, e.fleet(defaultTiming, plainClient).Spread, "which delays no subscription")
	countAfter(sec, 3000, 9050, 0)
	assert.Equal(t, 600, e.size, "the second is extrapolated")
	countAfter(12*sec, 3000, 10050, 0)
	assert.Equal(t, wire.Fleet{Size: 1000, MaxGap: 1400 * ms, Spread: 5 * sec}, e.fleet(defaultTiming, plainClient))
	countAfter(12*sec, 3000, 18000, now.Add(sec))
	assert.Equal(t, 1000, e.size, "the dials in trouble do not count")

	e.restart(counted(now, 2, 2), 1000)
	assert.Equal(t, 1000, e.size, "the fleet is on its way to a new primary")
	countAfter(12*sec, 3000, 302, 0)
	assert.Equal(t, 300, e.size, "the counts of two servers are not compared")

	e = estimate{}
	e.restart(counted(now, 2, 2), 1000)
	assert.Equal(t, 1000, e.size, "a new member of a Cluster is about to get the clients of the others")

	e = estimate{}
	e.restart(counted(now, 20, 9000), 0)
	countAfter(12*sec, 20, 9020, 0)

	e = estimate{}
	e.restart(counted(now, 0, 0), 0)
	assert.False(t, e.isDue(defaultTiming, plainClient, now.Add(time.Hour)), "a server that tells nothing is not asked again")
}

func TestDeadline(t *testing.T) {
	type fact func(*search)
	type given []fact
	var (
		delayed     fact = func(s *search) { s.delayedAt = ago(sec) }
		dialing     fact = func(s *search) { s.dialedAt = ago(sec) }
		silent      fact = func(s *search) { s.confirmedAt = ago(2 * sec) }
		standalone  fact = func(s *search) { s.replicas = 0 }
		refused     fact = func(s *search) { s.noPrimaryAt = ago(1500 * ms) }
		longerGrace fact = func(s *search) { s.grace = 6 * sec }
	)
	replicaLeft := func(d time.Duration) fact { return func(s *search) { s.replicaLeftAt = ago(d) } }
	const none = time.Duration(-1)

	// Each row begins with a primary that has replicas, has just replied, and had no successor 2 s ago.
	for _, c := range []struct {
		name  string
		size  int
		given given
		left  time.Duration
	}{
		{"a small fleet is never too large", 49, given{delayed, dialing, silent, replicaLeft(sec)}, none},
		{"nor is an unknown one", 0, given{delayed, dialing, silent, replicaLeft(sec)}, none},

		{"the search for a promoted replica had to wait", 500, given{delayed, replicaLeft(sec)}, 850 * ms},
		{"it began at once, and is slow for another reason", 500, given{dialing, replicaLeft(sec)}, none},
		{"the replica left long ago", 500, given{delayed, replicaLeft(time.Minute)}, none},
		{"this fleet reaches a successor in time", 600, given{delayed, dialing, silent}, none},

		{"this one may not", 601, given{dialing, silent}, 850 * ms},
		{"unless it has more time", 1000, given{dialing, silent, longerGrace}, none},
		{"a replica may have been promoted", 1000, given{dialing, replicaLeft(sec)}, 850 * ms},
		{"the primary has all its replicas", 1000, given{delayed}, none},
		{"nothing can replace a silent server without replicas", 1000, given{dialing, silent, standalone}, none},
		{"but it may restart, after the last refused dial", 1000, given{dialing, silent, standalone, refused}, 1350 * ms},
		{"the process was paused, and has yet to ask", 1000, given{silent}, none},
	} {
		s := &search{timing: defaultTiming, fleet: wire.Fleet{Size: c.size}, trustedAt: ago(2 * sec), now: present}
		s.replicas, s.confirmedAt = 2, present
		for _, apply := range c.given {
			apply(s)
		}
		left := none
		if deadline, ok := s.deadline(); ok {
			left = deadline.Sub(present)
		}
		assert.Equal(t, c.left, left, c.name)
	}
}

func TestHolderDialsTwiceInAGracePeriod(t *testing.T) {
	for _, c := range []struct {
		name            string
		trusted, dialed time.Duration
		overdue         bool
	}{
		{"a check has succeeded lately", sec, time.Minute, false},
		{"a dial has begun lately", time.Minute, sec, false},
		{"the timer would fire too late next time", 1250 * ms, 1250 * ms, true},
	} {
		s := &search{timing: defaultTiming, trustedAt: ago(c.trusted), now: present}
		s.dialedAt = ago(c.dialed)
		assert.Equal(t, c.overdue, s.dialIsOverdue(), c.name)
	}
}
