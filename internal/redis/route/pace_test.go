package route

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	ms, sec = time.Millisecond, time.Second

	// present is the moment at which the tables of this file decide.
	present = clock.Instant(24 * time.Hour)

	// processStart is so early that no wait has passed since the zero Instant.
	processStart = clock.Instant(1)

	unknownSize = 0
)

func ago(d time.Duration) clock.Instant { return present.Add(-d) }

func fleetOf(size int) wire.Fleet {
	return wire.Fleet{Size: size, Conns: size, MaxGap: 1500 * ms}
}

// event is something that a pacer is told.
type event func(*pacer, wire.Fleet)

// dialHangs is a dial that began some time ago, and has not ended.
func dialHangs(d time.Duration) event {
	return func(p *pacer, f wire.Fleet) { p.beginDial(f, ago(d), 0) }
}

// fellSilent is a dial that began some time ago, just after the latest reply, and has not ended.
func fellSilent(d time.Duration) event {
	return func(p *pacer, f wire.Fleet) {
		p.repliedAt = ago(d + ms)
		p.beginDial(f, ago(d), 0)
	}
}

// dialEnds is a dial that began some time ago, and has ended with result after took.
func dialEnds(d, took time.Duration, result dialResult) event {
	return func(p *pacer, f wire.Fleet) {
		p.beginDial(f, ago(d), 0)
		p.endDial(f, ago(d), ago(d-took), result)
	}
}

// reply is one that came some time ago, after took.
func reply(d, took time.Duration) event {
	return func(p *pacer, _ wire.Fleet) { p.noteReply(took, ago(d)) }
}

// pacerAfter returns the pacer of a Locker that has met a healthy server an hour ago, and was in use until lately.
func pacerAfter(f wire.Fleet, events []event) *pacer {
	p := new(pacer)
	for _, e := range append([]event{dialEnds(time.Hour, 3*ms, dialAnswered), reply(time.Hour, ms), reply(5*sec, ms)}, events...) {
		e(p, f)
	}
	return p
}

func TestGap(t *testing.T) {
	type after []event
	busy := reply(0, 100*ms)
	for _, c := range []struct {
		name                          string
		size                          int
		after                         after
		required, preferred, optional time.Duration
	}{
		{"a small fleet never waits", 49, after{dialHangs(30 * sec), busy}, 0, 0, 0},
		{"optional dials keep a distance", 100, nil, 0, 0, 500 * ms},
		{"which follows the grace period", 2000, nil, 0, 0, 1500 * ms},
		{"an unknown fleet keeps none", unknownSize, after{busy}, 0, 0, 0},

		{"the server is busy", 500, after{busy}, 0, 5 * sec, 5 * sec},
		{"no count makes the wait endless", math.MaxInt, after{busy}, 0, 30 * sec, 30 * sec},
		{"a little delay is no queue", 500, after{reply(0, 15*ms)}, 0, 0, 1500 * ms},
		{"a prompt reply ends the wait", 500, after{reply(ms, 5*sec), reply(0, ms)}, 0, 0, 1500 * ms},
		{"a slow reply counts until the next is due", 500, after{reply(3*sec, 3*sec)}, 0, 5 * sec, 5 * sec},
		{"but not for good", 500, after{reply(2*sec, 100*ms)}, 0, 0, 1500 * ms},

		{"a dial has just begun", 500, after{dialHangs(100 * ms)}, 0, 0, 1500 * ms},
		{"it hangs", 500, after{dialHangs(200 * ms)}, 1500 * ms, 1500 * ms, 1500 * ms},
		{"dials have hung for long", 500, after{dialHangs(9 * sec), dialHangs(sec)}, 3 * sec, 3 * sec, 3 * sec},
		{"the fleet limits the wait", 500, after{dialEnds(45*sec, 5*sec, dialUnanswered)}, 5 * sec, 5 * sec, 5 * sec},
		{"a low count does not shorten the wait", 60, after{fellSilent(9 * sec)}, 1400 * ms, 1400 * ms, 1400 * ms},
		{"unless the server is evidently idle", 60, after{dialHangs(9 * sec), reply(0, ms)}, 600 * ms, 600 * ms, 600 * ms},
		{"a short queue is enough for the wait", 60, after{dialHangs(9 * sec), reply(0, 50*ms)}, 1400 * ms, 1400 * ms, 1400 * ms},
		{"a large fleet keeps that pace for long", 60, after{fellSilent(119 * sec)}, 1400 * ms, 1400 * ms, 1400 * ms},
		{"and then slows down", 60, after{dialHangs(120 * sec)}, 5 * sec, 5 * sec, 5 * sec},
		{"an unknown fleet does not wait for a new dial", unknownSize, after{dialHangs(100 * ms)}, 0, 0, 0},
		{"it keeps the same pace", unknownSize, after{fellSilent(44 * sec)}, 1400 * ms, 1400 * ms, 1400 * ms},
		{"even if the server is overloaded", unknownSize, after{dialHangs(6 * sec), reply(sec, 3*sec)}, 1400 * ms, 1400 * ms, 1400 * ms},
		{"but not if it is idle", unknownSize, after{dialHangs(6 * sec), reply(0, ms)}, 0, 0, 0},
		{"it slows down sooner", unknownSize, after{dialHangs(45 * sec)}, 5 * sec, 5 * sec, 5 * sec},
		{"a dial succeeds", 500, after{dialHangs(9 * sec), dialEnds(sec, 3*ms, dialAnswered)}, 0, 0, 1500 * ms},
		{"one succeeds late", 500, after{dialHangs(9 * sec), dialEnds(3*sec, 2*sec, dialAnswered)}, 3 * sec, 3 * sec, 3 * sec},
		{"an old timeout is forgotten", 500, after{dialEnds(30*time.Minute, 5*sec, dialUnanswered), dialHangs(ms)}, 0, 0, 1500 * ms},
	} {
		f := fleetOf(c.size)
		p := pacerAfter(f, c.after)
		for priority, want := range map[wire.Priority]time.Duration{wire.Required: c.required, wire.Preferred: c.preferred, wire.Optional: c.optional} {
			assert.Equal(t, want, p.gap(dialRequest{fleet: f, priority: priority, now: present}), "%s, with the priority %d", c.name, priority)
		}
	}
}

func TestGapWhileDialsHang(t *testing.T) {
	type after []event
	crowd := wire.Fleet{Size: 12, Conns: 3000, MaxGap: 1500 * ms}
	for _, c := range []struct {
		name          string
		fleet         wire.Fleet
		after         after
		holder, other time.Duration
	}{
		{"holders keep their pace if the server can bear it", fleetOf(600), after{dialHangs(45 * sec)}, 1500 * ms, 6 * sec},
		{"if not, they do so for some time", fleetOf(3000), after{dialHangs(15 * sec)}, 1500 * ms, 5 * sec},
		{"and then slow down", fleetOf(3000), after{dialHangs(45 * sec)}, 4500 * ms, 15 * sec},
		{"the minimum is not for holders", fleetOf(60), after{fellSilent(9 * sec)}, 300 * ms, 1400 * ms},
		{"nor is the last resort", fleetOf(60), after{dialHangs(150 * sec)}, 300 * ms, 5 * sec},
		{"a crowd changes nothing for a lock with the default TTL", crowd, after{fellSilent(29 * sec)}, 0, 1400 * ms},
		{"later a holder goes by the size of its own fleet", crowd, after{dialHangs(55 * sec)}, 1200 * ms, 5 * sec},
		{"an earlier lost dial does not count", crowd, after{dialHangs(40 * sec), reply(2*sec, ms), dialHangs(ms)}, 0, 0},
		{"it does not spare an overloaded server", crowd, after{dialHangs(12 * sec), reply(sec, 3*sec)}, 0, 1400 * ms},
		{"it follows no failovers", fleetOf(unknownSize), after{dialHangs(55 * sec)}, 5 * sec, 5 * sec},
		{"the server replies on an open connection", fleetOf(3000), after{dialHangs(15 * sec), reply(0, ms)}, 5 * sec, 5 * sec},
	} {
		p := pacerAfter(c.fleet, c.after)
		assert.Equal(t, c.holder, p.gap(dialRequest{fleet: c.fleet, priority: wire.Optional, holding: true, now: present}), c.name)
		assert.Equal(t, c.other, p.gap(dialRequest{fleet: c.fleet, priority: wire.Optional, now: present}), c.name)
	}
}

// The first dial may only have lost a packet.
func TestFirstRetryInACrowdDoesNotWait(t *testing.T) {
	f := wire.Fleet{Conns: 1000}
	r := dialRequest{fleet: f, priority: wire.Optional, now: present}
	assert.True(t, pacerAfter(f, []event{dialHangs(300 * ms)}).allows(r))
	assert.False(t, pacerAfter(f, []event{dialHangs(sec), dialHangs(700 * ms)}).allows(r))
}

func TestMissingReplyCountsAsSlow(t *testing.T) {
	tooLarge := wire.Fleet{Size: 2000, TooLarge: true}
	for _, c := range []struct {
		name            string
		fleet           wire.Fleet
		awaitedFor, gap time.Duration
	}{
		{"the reply is not late yet", tooLarge, 10 * ms, 0},
		{"it may be in the server's queue", tooLarge, 200 * ms, 20 * sec},
		{"the connection is probably dead", tooLarge, 3 * sec, 0},
		{"the server can serve this fleet", fleetOf(500), 200 * ms, 0},
	} {
		r := dialRequest{fleet: c.fleet, priority: wire.Preferred, awaitedFor: c.awaitedFor, now: present}
		assert.Equal(t, c.gap, pacerAfter(c.fleet, nil).gap(r), c.name)
	}
}

func TestOvertakenReplyIsInNoQueue(t *testing.T) {
	f := wire.Fleet{Size: 2000, TooLarge: true}
	p := pacerAfter(f, []event{dialEnds(sec, 3*ms, dialAnswered)})
	p.noteReached(ago(sec), ago(sec-ms))
	assert.True(t, p.allows(dialRequest{fleet: f, priority: wire.Preferred, awaitedFor: 2 * sec, now: present}))

	p.beginDial(f, ago(100*ms), 0)
	assert.False(t, p.allows(dialRequest{fleet: f, priority: wire.Preferred, awaitedFor: 2 * sec, now: present}),
		"a later dial has no reply yet, so a queue may have formed since")
}

// The replies of an overloaded server are seconds apart. Its holders must not dial as if it were gone.
func TestSlowServerIsNotSilent(t *testing.T) {
	f := fleetOf(3000)
	p := pacerAfter(f, []event{dialHangs(15 * sec), reply(2*sec, 3*sec)})
	assert.Equal(t, 5*sec, p.gap(dialRequest{fleet: f, priority: wire.Required, holding: true, now: present}))
}

// A new member of a Cluster gets the size of the fleet from the others, before its first dial.
func TestFirstDialDoesNotWait(t *testing.T) {
	p, r := new(pacer), dialRequest{fleet: fleetOf(500), priority: wire.Optional, now: processStart}
	assert.True(t, p.allows(r))
	assert.True(t, p.allowsSubscription(r))
}

func TestSubscriptionWhileDialsHang(t *testing.T) {
	type after []event
	crowd := wire.Fleet{Size: 12, Conns: 3000, MaxGap: 1500 * ms}
	for _, c := range []struct {
		name          string
		fleet         wire.Fleet
		after         after
		holder, other bool
	}{
		{"only a holder dials in a crowd", crowd, after{dialHangs(2 * sec)}, true, false},
		{"nobody does in a large fleet", fleetOf(60), after{dialHangs(2 * sec)}, false, false},
		{"the server has replied since", fleetOf(60), after{dialHangs(2 * sec), reply(0, ms)}, true, true},
		{"no command wants to dial any more", crowd, after{fellSilent(8 * sec)}, true, true},
	} {
		p := pacerAfter(c.fleet, c.after)
		r := dialRequest{fleet: c.fleet, priority: wire.Preferred, now: present}
		assert.Equal(t, c.other, p.allowsSubscription(r), c.name)
		r.holding = true
		assert.Equal(t, c.holder, p.allowsSubscription(r), c.name)
	}
}

func TestOneDialTestsASilentConnection(t *testing.T) {
	f := fleetOf(500)
	p := pacerAfter(f, []event{dialHangs(2 * sec)})
	r := dialRequest{fleet: f, priority: wire.Preferred, awaitedFor: 2200 * ms, now: present}
	assert.False(t, p.allows(r), "the server probably stalls")
	r.holding = true
	assert.True(t, p.allows(r), "a holder cannot rely on that")
}

func TestQueueOfHandshakes(t *testing.T) {
	type after []event
	// reached says that the server has accepted, after took, a dial which began some time ago.
	reached := func(d, took time.Duration) event {
		return func(p *pacer, _ wire.Fleet) { p.noteReached(ago(d), ago(d-took)) }
	}
	for _, c := range []struct {
		name    string
		size    int
		holding bool
		after   after
		allowed bool
	}{
		{"the dial may be lost", unknownSize, false, nil, true},
		{"a proxy or a frozen server may have accepted it at once", unknownSize, false, after{reached(2*sec, ms)}, true},
		{"it was in a queue", unknownSize, false, after{reached(2*sec, sec)}, false},
		{"a pause in that queue does not end it", unknownSize, false, after{reached(2*sec, sec), reply(0, ms)}, false},
		{"it has had time to drain", unknownSize, false, after{reached(2*sec, 600*ms)}, true},
		{"a later dial was prompt", unknownSize, false, after{reached(1250*ms, ms), reached(2*sec, sec)}, true},
		{"a holder does not wait", unknownSize, true, after{reached(2*sec, sec)}, true},
		{"nor does a small fleet", 49, false, after{reached(2*sec, sec)}, true},
	} {
		f := fleetOf(c.size)
		p := pacerAfter(f, append(after{dialHangs(2 * sec)}, c.after...))
		assert.Equal(t, c.allowed, p.allows(dialRequest{fleet: f, priority: wire.Optional, holding: c.holding, now: present}), c.name)
		assert.True(t, p.allows(dialRequest{fleet: f, priority: wire.Required, now: present}), "%s, and a command has no other way", c.name)
	}
}

func TestSparesPool(t *testing.T) {
	for _, c := range []struct {
		name            string
		size            int
		hung, replied   time.Duration
		holding, spares bool
	}{
		{"the dials of a large fleet hang", 500, sec, sec, false, true},
		{"its dial has only just begun", 500, ms, sec, false, false},
		{"a crowded server has long been silent", 12, time.Minute, time.Minute, false, true},
		{"that begins long before the last resort", 12, 20 * sec, 20 * sec, false, true},
		{"the Locker was only idle before its dials began to hang", 12, 19 * sec, time.Minute, false, false},
		{"a lock may depend on the pool", 12, time.Minute, time.Minute, true, false},
		{"only dials hang", 12, time.Minute, sec, false, false},
	} {
		f := wire.Fleet{Size: c.size, Conns: 3000, MaxGap: sec}
		p := new(pacer)
		p.beginDial(f, ago(c.hung), 0)
		p.noteReply(ms, ago(c.replied))
		assert.Equal(t, c.spares, p.sparesPool(dialRequest{fleet: f, holding: c.holding, now: present}), c.name)
	}
}

func TestAllows(t *testing.T) {
	type after []event
	subscribed := func(p *pacer, _ wire.Fleet) { p.subscribedAt = present }
	for _, c := range []struct {
		name                   string
		size                   int
		after                  after
		optional, subscription bool
	}{
		{"all is well", 500, nil, true, true},
		{"a dial has just succeeded", 500, after{dialEnds(sec, 3*ms, dialAnswered)}, false, true},
		{"subscriptions use up no turn", 500, after{subscribed}, true, true},
		{"the server is busy", 500, after{dialEnds(4*sec, 3*ms, dialAnswered), reply(0, sec)}, false, false},
		{"it stays busy", 500, after{dialEnds(5*sec, 3*ms, dialAnswered), reply(0, sec)}, true, true},

		{"a refused dial is free, but subscriptions come last", 500, after{dialEnds(ms, 0, dialRefused)}, true, false},
		{"in a small fleet they need not", 49, after{dialEnds(ms, 0, dialRefused)}, true, true},
		{"the server is back", 500, after{dialEnds(sec, 0, dialRefused), dialHangs(500 * ms)}, false, false},
		{"and has caught up", 500, after{dialEnds(sec, 0, dialRefused), dialEnds(500*ms, 3*ms, dialAnswered), reply(0, ms)}, false, true},
	} {
		f := fleetOf(c.size)
		p := pacerAfter(f, c.after)
		assert.Equal(t, c.optional, p.allows(dialRequest{fleet: f, priority: wire.Optional, now: present}), c.name)
		assert.Equal(t, c.subscription, p.allowsSubscription(dialRequest{fleet: f, priority: wire.Preferred, now: present}), c.name)
	}
}

func TestLastingDelayBecomesUsual(t *testing.T) {
	f := fleetOf(500)
	p := pacerAfter(f, nil)
	now := present
	for range 60 {
		p.beginDial(f, now, 0)
		p.endDial(f, now, now.Add(sec), dialAnswered)
		now = now.Add(sec)
		p.noteReply(70*ms, now)
	}
	assert.Zero(t, p.gap(dialRequest{fleet: f, priority: wire.Preferred, now: now}))
}

func TestLongGapsAreScattered(t *testing.T) {
	f := fleetOf(500)
	for jitter, gap := range map[float64]time.Duration{-0.5: 2500 * ms, 0.5: 7500 * ms} {
		p := pacerAfter(f, nil)
		p.beginDial(f, ago(45*sec), jitter)
		assert.Equal(t, gap, p.gap(dialRequest{fleet: f, now: present}))
	}
}
