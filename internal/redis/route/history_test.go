package route

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
)

func TestUnansweredFor(t *testing.T) {
	type after []event
	small, crowd, large := fleetOf(12), wire.Fleet{Size: 12, Conns: 3000}, fleetOf(500)
	lateSuccess := dialEnds(3*sec, 2*sec, dialAnswered)
	for _, c := range []struct {
		name  string
		fleet wire.Fleet
		after after
		want  time.Duration
	}{
		{"a large fleet does not trust a late success", large, after{dialHangs(9 * sec), lateSuccess}, 9 * sec},
		{"a crowd does at first", crowd, after{dialHangs(9 * sec), lateSuccess}, 0},
		{"but not after long trouble", crowd, after{fellSilent(26 * sec), lateSuccess}, 26 * sec},
		{"a small fleet always does", small, after{dialHangs(26 * sec), lateSuccess}, 0},

		{"a crowd would have dialed before this reply", crowd, after{dialHangs(20 * sec), reply(2*sec, ms), dialHangs(sec)}, sec},
		{"a large fleet may have been waiting", large, after{dialHangs(20 * sec), reply(2*sec, ms), dialHangs(sec)}, 20 * sec},
	} {
		p := pacerAfter(c.fleet, c.after)
		assert.Equal(t, c.want, p.unansweredFor(present), c.name)
	}
}

// A new Locker cannot tell a slow server from a distant one.
func TestFirstDialAndReplyAreNotLate(t *testing.T) {
	f, p := fleetOf(500), new(pacer)
	p.beginDial(f, processStart, 0)
	now := processStart.Add(sec)
	p.endDial(f, processStart, now, dialAnswered)
	p.noteReply(200*ms, now)
	assert.Zero(t, p.unansweredFor(now))
	assert.False(t, p.isBusy(now))
}

func TestRefusalOfAnEarlierDialGivesNoFreeDial(t *testing.T) {
	f := fleetOf(500)
	p := pacerAfter(f, []event{dialHangs(100 * ms), dialHangs(50 * ms)})
	p.endDial(f, ago(100*ms), present, dialRefused)
	assert.False(t, p.allows(dialRequest{fleet: f, priority: wire.Optional, now: present}))
}

func TestIsOverloaded(t *testing.T) {
	for _, c := range []struct {
		name       string
		reply      event
		overloaded bool
	}{
		{"a short queue may be a neighbor's", reply(0, 900*ms), false},
		{"the queue is long", reply(0, 1100*ms), true},
		{"it has had time to drain", reply(3*sec, 1100*ms), false},
	} {
		assert.Equal(t, c.overloaded, pacerAfter(wire.Fleet{}, []event{c.reply}).isOverloaded(present), c.name)
	}
}
