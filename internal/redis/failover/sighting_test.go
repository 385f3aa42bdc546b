package failover

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestSighting(t *testing.T) {
	for _, c := range []struct {
		name            string
		sighting        sighting
		settled, change bool
	}{
		{"the first primary", sighting{active: true, found: server("a")}, false, false},
		{"the known primary", sighting{active: true, known: server("a"), found: server("a")}, true, false},
		{"a reader owes no record", sighting{known: server("a", onlyRead), found: server("a")}, true, false},
		{"until it asks for a lock", sighting{active: true, known: server("a", onlyRead), found: server("a")}, false, false},
		{"another server", sighting{known: server("a"), found: server("b")}, true, true},
		{"the same server was a replica in between", sighting{known: server("a"), found: server("a", promotedFrom("b"))}, true, true},
		{"it has forgotten its promotion", sighting{known: server("a", promotedFrom("b")), found: server("a")}, true, false},
	} {
		assert.Equal(t, c.settled, c.sighting.isSettled(), c.name)
		assert.Equal(t, c.change, c.sighting.isChange(), c.name)
	}
}

func TestConnOutlastedChange(t *testing.T) {
	for _, c := range []struct {
		name                string
		before, after, want bool
	}{
		{"a new connection", false, false, false},
		{"a proxy has kept the connection", true, true, true},
		{"two checks at once raise no doubt", false, true, false},
		{"the client has reconnected meanwhile", true, false, false},
	} {
		s := sighting{connWasIdentified: c.before}
		assert.Equal(t, c.want, s.connOutlastedChange(connState{identified: c.after}), c.name)
	}
}

func TestRecordRequest(t *testing.T) {
	a, restarted := server("a"), server("b", upFor(sec))
	resharded := func(p *primary) { p.recordKey = "another" }
	hasOldRecord := func(p *primary) { p.formerRecordKey = a.recordKey }
	var (
		read     = recordRequest{}
		write    = recordRequest{create: true}
		grace    = recordRequest{create: true, replaced: true}
		succeedA = recordRequest{create: true, replaced: true, previous: a.record}
	)
	for _, c := range []struct {
		name            string
		reader          bool
		previous, found *primary
		past            lockerPast
		want            recordRequest
	}{
		{name: "a healthy server never waits", found: a, want: write},
		{name: "nor one that was once promoted", found: server("b", promotedFrom("a")), want: write},
		{name: "nor one that has just started", found: restarted, want: write},
		{name: "unless the Locker has seen it down", found: restarted, past: lockerPast{sawOutage: true}, want: grace},
		{name: "its address has come late", found: server("a", upFor(61*sec)), past: lockerPast{sawOutage: true}, want: grace},
		{name: "an outage of the network", found: server("a", upFor(62*sec)), past: lockerPast{sawOutage: true}, want: write},
		{name: "a first reply after a repeated dial", found: server("a", upFor(20*sec)), past: lockerPast{firstReplyTook: sec}, want: grace},
		{name: "the same from an old server", found: server("a", upFor(62*sec)), past: lockerPast{firstReplyTook: sec}, want: write},
		{name: "a wrapper has retried until the address came", found: server("a", upFor(20*sec)), past: lockerPast{client: wrappedClient, firstReplyTook: 500 * ms}, want: grace},
		{name: "a wrapper has retried since before the start", found: restarted, past: lockerPast{client: wrappedClient, activeFor: sec}, want: grace},
		{name: "a wrapper has come after the start", found: restarted, past: lockerPast{client: wrappedClient, activeFor: 900 * ms}, want: write},
		{name: "a plain client is merely slow", found: restarted, past: lockerPast{client: plainClient, firstReplyTook: 999 * ms}, want: write},
		{name: "a shard is first used long after another", found: restarted, past: lockerPast{activeFor: 30 * sec, firstReplyTook: ms}, want: write},
		{name: "a reader writes no first record", reader: true, found: restarted, past: lockerPast{sawOutage: true}, want: read},
		{name: "a reader reports a change", reader: true, previous: a, found: restarted, want: succeedA},
		{name: "a holder reports a change", previous: a, found: restarted, want: succeedA},
		{name: "the record has moved away", previous: a, found: server("b", resharded), want: grace},
		{name: "the old record is still there", previous: a, found: server("b", resharded, hasOldRecord), want: succeedA},
		{name: "a new process finds the old record", found: server("b", resharded, hasOldRecord), want: grace},
	} {
		s := sighting{active: !c.reader, found: c.found}
		c.past.timing, c.want.grace = defaultTiming, defaultTiming.grace
		assert.Equal(t, c.want, s.request(c.previous, c.past), c.name)
	}
}
