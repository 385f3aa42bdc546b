package redlock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/clock"
)

func TestNextRound(t *testing.T) {
	const never, polledAt, now, soon, nextPoll, later clock.Instant = 0, 90, 100, 110, 140, 200
	for name, c := range map[string]struct {
		change func(*waiterView)
		want   clock.Instant
	}{
		"behind another waiter of the line": {func(*waiterView) {}, never},
		"behind it in an outage":            {func(v *waiterView) { v.state = unconfirmed }, never},
		"arriving":                          {func(v *waiterView) { v.state = arriving }, now},
		"hurried":                           {func(v *waiterView) { v.urgent = true }, now},
		"first in line":                     {func(v *waiterView) { v.firstInLine = true }, nextPoll},

		"split":                     {func(v *waiterView) { v.giveBackAt = soon }, soon},
		"split, and first in line":  {func(v *waiterView) { v.giveBackAt, v.firstInLine = later, true }, later},
		"split, and hurried":        {func(v *waiterView) { v.giveBackAt, v.urgent = soon, true }, now},
		"split while time runs out": {func(v *waiterView) { v.giveBackAt, v.lastCallAt = soon, now }, now},
		"split in its last call":    {func(v *waiterView) { v.giveBackAt, v.lastCallAt, v.madeLastCall = soon, now, true }, soon},

		"before the last call":             {func(v *waiterView) { v.lastCallAt = soon }, never},
		"time for the last call":           {func(v *waiterView) { v.lastCallAt = now }, now},
		"after the last call":              {func(v *waiterView) { v.lastCallAt, v.madeLastCall = now, true }, never},
		"no last call behind a long hold":  {func(v *waiterView) { v.lastCallAt, v.seesProgress = now, false }, never},
		"always a last call for a place":   {func(v *waiterView) { v.lastCallAt, v.seesProgress, v.wantsPlace = now, false, true }, now},
		"no last call in an outage":        {func(v *waiterView) { v.lastCallAt, v.state = now, unconfirmed }, never},
		"no last call without a ticket":    {func(v *waiterView) { v.lastCallAt, v.hasTicket = now, false }, never},
		"too late to ask, even if hurried": {func(v *waiterView) { v.tooLateToAsk, v.urgent = true, true }, never},
	} {
		v := waiterView{now: now, state: queued, hasTicket: true, seesProgress: true, polledAt: polledAt}
		c.change(&v)
		at, planned := v.nextRound(nextPoll.Sub(polledAt))
		assert.Equal(t, c.want, at, name)
		assert.Equal(t, c.want != never, planned, name)
	}
}

func TestLastCallTime(t *testing.T) {
	// With a round trip of 30 ms the grid has a step of 134 ms, or 67 ms for a wait of 200 ms.
	const ms, step = time.Millisecond, time.Duration(1 << 27)
	for name, c := range map[string]struct {
		since, wait, want time.Duration
		ahead             int64
		asksItself, polls bool
	}{
		"three round trips before the end": {wait: 500 * ms, want: 408 * ms},
		"at most a quarter of the wait":    {wait: 100 * ms, want: 75 * ms},
		"all ahead may be served in time":  {wait: 500 * ms, ahead: 16, want: 408 * ms},
		"no batches for places":            {wait: 500 * ms, ahead: 50, asksItself: true, want: 408 * ms},
		"no batches without notices":       {wait: 500 * ms, ahead: 50, polls: true, want: 408 * ms},
		"overloaded":                       {wait: 500 * ms, ahead: 17, want: 3 * step},
		"a later one of the same batch":    {since: 100 * ms, wait: 500 * ms, ahead: 50, want: 3 * step},
		"one of the next batch":            {since: 200 * ms, wait: 500 * ms, ahead: 50, want: 4 * step},
		"a short wait has a finer grid":    {since: 60 * ms, wait: 200 * ms, ahead: 50, want: 3 * step / 2},
		"a long one has no coarser grid":   {wait: 2000 * ms, ahead: 500, want: 14 * step},
	} {
		// The clock of the process makes no difference.
		for _, origin := range []clock.Instant{0, 123456789} {
			since := origin.Add(c.since)
			v := lastCallView{
				since: since, end: since.Add(c.wait), trip: 30 * ms, asksItself: c.asksItself, hearsVotes: !c.polls,
				ticket: (1000*step + c.since).Microseconds(), arrival: arrival{sent: since, ahead: c.ahead},
			}
			assert.Equal(t, c.want, v.lastCallAt().Sub(origin), name)
		}
	}
}

// assertJittered wants a pause between half of longest and all of it.
func assertJittered(t *testing.T, longest, pause time.Duration, name string) {
	t.Helper()
	assert.LessOrEqual(t, pause, longest, name)
	assert.GreaterOrEqual(t, pause, longest/2, name)
}

func TestSplitPause(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		splits        int
		trip, longest time.Duration
	}{
		"near instances":               {0, ms / 10, 2 * minSplitPause},
		"the first split":              {0, 10 * ms, 20 * ms},
		"the third split":              {2, 10 * ms, 80 * ms},
		"many splits":                  {50, 10 * ms, heartbeat},
		"never less than a round trip": {50, 400 * ms, 800 * ms},
	} {
		assertJittered(t, c.longest, splitPause(c.splits, c.trip), name)
	}
}

func TestPollPause(t *testing.T) {
	const ms = time.Millisecond
	held, expiring := &holdfast.HeldError{TTL: time.Minute}, &holdfast.HeldError{TTL: 30 * ms}
	for name, c := range map[string]struct {
		view    pollView
		polls   int
		longest time.Duration
	}{
		"arriving":                {pollView{state: arriving}, 0, heartbeat},
		"notices will come":       {pollView{state: queued, held: held, hearsVotes: true}, 1, heartbeat},
		"the lease ends soon":     {pollView{state: queued, held: expiring, hearsVotes: true}, 1, 31 * ms},
		"asks itself":             {pollView{state: queued, held: held, hearsVotes: true, asksItself: true}, 1, 10 * ms},
		"without notices":         {pollView{state: queued, held: held, untilTurn: 60 * ms}, 1, 60 * ms},
		"far back, without them":  {pollView{state: queued, held: held, untilTurn: time.Hour}, 1, heartbeat},
		"the start of an outage":  {pollView{state: unconfirmed, hearsVotes: true}, 1, 10 * ms},
		"later during the outage": {pollView{state: unconfirmed, hearsVotes: true}, 20, heartbeat},
	} {
		assertJittered(t, c.longest, c.view.pause(c.polls), name)
	}
}
