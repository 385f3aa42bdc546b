package failover

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestPlan(t *testing.T) {
	type fact func(*situation)
	type given []fact
	var (
		closed       fact = func(s *situation) { s.closed = true }
		replaced     fact = func(s *situation) { s.replaced = true }
		unidentified fact = func(s *situation) { s.unidentified = true }
		noLocks      fact = func(s *situation) { s.holding = false }
		inFlight     fact = func(s *situation) { s.checking = true }
		deposed      fact = func(s *situation) { s.deposed = true }
		isolated     fact = func(s *situation) { s.isolated = true }
		overdue      fact = func(s *situation) { s.overdue = true }
		fails        fact = func(s *situation) { s.health = failing }
		refuses      fact = func(s *situation) { s.health = refusing }
		suspect      fact = func(s *situation) { s.suspectUntil = present.Add(sec) }
		largeFleet   fact = func(s *situation) { s.fleet.Size = 500 }
		strays       fact = func(s *situation) { s.strayingSince = ago(sec) }
	)
	with := func(c client) fact { return func(s *situation) { s.client = c } }
	used := func(d time.Duration) fact { return func(s *situation) { s.usedAt = ago(d) } }
	checked := func(d time.Duration) fact { return func(s *situation) { s.checkedAt, s.confirmedAt = ago(d), ago(d) } }
	confirmed := func(d time.Duration) fact { return func(s *situation) { s.confirmedAt = ago(d) } }
	dialed := func(d time.Duration) fact { return func(s *situation) { s.redialedAt = ago(d) } }
	replicaLeft := func(d time.Duration) fact {
		return func(s *situation) { s.replicaLeftAt, s.lacksReplica = ago(d), true }
	}

	// Each row begins with a holder whose healthy primary was used, checked and dialed a second ago.
	for _, c := range []struct {
		name  string
		given given
		step  step
		pace  pace
	}{
		{"a regular check", nil, stepCheck, paceNormal},
		{"between two checks", given{checked(500 * ms)}, stepSkip, paceNormal},
		{"the timer is a little early", given{checked(750 * ms)}, stepCheck, paceNormal},
		{"a new connection saves a check", given{confirmed(0)}, stepSkip, paceNormal},
		{"a wrapped Cluster client still needs stamps", given{confirmed(0), with(wrappedCluster)}, stepCheck, paceNormal},
		{"every twelfth check dials", given{dialed(12 * sec)}, stepCheckAndRedial, paceNormal},
		{"rueidis is spared that", given{dialed(12 * sec), with(rueidisClient)}, stepCheck, paceNormal},
		{"unless a replica is missing", given{dialed(12 * sec), with(rueidisClient), replicaLeft(time.Minute)}, stepCheckAndRedial, paceNormal},

		{"the Locker is closed", given{closed, deposed}, stepStop, paceNormal},
		{"another member has taken over", given{replaced}, stepStop, paceNormal},
		{"the server does not identify itself", given{unidentified}, stepStop, paceNormal},
		{"a write may have to be repeated", given{noLocks, used(15 * sec)}, stepCheck, paceNormal},
		{"all writes are safe", given{noLocks, used(16 * sec)}, stepStop, paceNormal},
		{"writes do not age in an outage", given{noLocks, fails, used(time.Minute), confirmed(time.Minute)}, stepCheckAndRedial, paceNormal},
		{"a holder never gives up its only primary", given{fails, used(time.Hour), confirmed(time.Hour)}, stepCheckAndRedial, paceNormal},
		{"but it gives up a dead member", given{fails, used(maxOutage), confirmed(maxOutage), with(clusterClient)}, stepStop, paceNormal},

		{"connections are refused", given{refuses, deposed}, stepRedial, paceNormal},
		{"a check has failed", given{fails, checked(500 * ms)}, stepCheckAndRedial, paceNormal},
		{"the process was paused", given{overdue, checked(0)}, stepCheckAndRedial, paceNormal},
		{"the primary is suspect", given{suspect, checked(500 * ms)}, stepCheckAndRedial, paceNormal},
		{"a slow dial gets time", given{suspect, inFlight, checked(500 * ms)}, stepSkip, paceNormal},
		{"but only until the next check", given{suspect, inFlight}, stepCheckAndRedial, paceNormal},
		{"a dial would lead to the same server", given{suspect, with(rueidisSentinel)}, stepCheck, paceNormal},
		{"unless that fails", given{fails, with(rueidisSentinel)}, stepCheckAndRedial, paceNormal},

		{"the primary is isolated", given{isolated}, stepCheckAndRedial, paceNormal},
		{"that may last, so the pace is the usual one", given{isolated, checked(500 * ms)}, stepSkip, paceNormal},

		{"the primary is deposed", given{deposed, checked(100 * ms)}, stepCheckAndRedial, paceFast},
		{"its checks do not pile up", given{deposed, inFlight, checked(100 * ms)}, stepSkip, paceFast},
		{"nor does one that hangs stop them", given{deposed, inFlight, checked(500 * ms)}, stepCheckAndRedial, paceFast},
		{"connections stray", given{suspect, strays}, stepCheckAndRedial, paceFast},
		{"connections stray on a busy server", given{suspect, strays, inFlight}, stepCheckAndRedial, paceNormal},
		{"a replica has left behind an address", given{suspect, replicaLeft(sec)}, stepCheckAndRedial, paceRandom},
		{"it has left a busy server", given{suspect, replicaLeft(sec), inFlight}, stepCheckAndRedial, paceNormal},
		{"a large fleet leaves the hurry to its holders", given{suspect, replicaLeft(sec), largeFleet, noLocks}, stepCheckAndRedial, paceNormal},
		{"who keep it up", given{suspect, replicaLeft(sec), largeFleet}, stepCheckAndRedial, paceRandom},
		{"its grace would be over", given{suspect, replicaLeft(6 * sec)}, stepCheckAndRedial, paceNormal},
		{"Sentinels would name it", given{suspect, replicaLeft(sec), with(sentinelClient)}, stepCheckAndRedial, paceNormal},
	} {
		s := &situation{timing: defaultTiming, client: plainClient, now: present, holding: true}
		for _, apply := range append(given{used(sec), checked(sec), dialed(sec)}, c.given...) {
			apply(s)
		}
		step, pace := s.plan()
		assert.Equal(t, c.step, step, c.name)
		assert.Equal(t, c.pace, pace, c.name)
	}
}

func TestApplyReply(t *testing.T) {
	oneReplica := replication{replicas: []string{"replica"}, hadReplicas: true}
	for _, c := range []struct {
		name   string
		before watchState
		reply  replication
		after  watchState
	}{
		{"a check succeeds", watchState{health: failing}, replication{}, watchState{}},
		{
			"a replica leaves", watchState{replicas: 2}, oneReplica,
			watchState{replicas: 1, lacksReplica: true, replicaLeftAt: present, suspectUntil: present.Add(demotionTime)},
		},
		{"it stays away", watchState{replicas: 1, lacksReplica: true}, oneReplica, watchState{replicas: 1, lacksReplica: true}},
		{"it returns", watchState{lacksReplica: true}, oneReplica, watchState{replicas: 1}},
		{"the server has forgotten it", watchState{lacksReplica: true}, replication{}, watchState{}},
		{"straying ends with the suspicion", watchState{strayingSince: ago(sec), suspectUntil: present}, replication{}, watchState{suspectUntil: present}},
	} {
		c.before.applyReply(c.reply, present)
		c.after.confirmedAt = present
		assert.Equal(t, c.after, c.before, c.name)
	}
}
