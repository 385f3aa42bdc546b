package lua_test

import (
	"fmt"
	"testing"

	"github.com/holdfast-go/holdfast/lua"
)

const tickKey, jobIndexKey = "k:tick:done", "holdfast:jobs"

var (
	readTick   = invocation{lua.Tick, []string{tickKey}, nil}
	recordTick = readTick.with(50, 9000)
	forgetTick = invocation{lua.Forget, []string{tickKey}, []any{50}}
	indexJob   = invocation{lua.Index, []string{jobIndexKey}, []any{"job", 9000, 3}}
)

func latestTick(tick string) state { return textAt(tickKey, tick, 700) }

func TestTick(t *testing.T) {
	recorded := parts{latestTick("50").lasting(9000)}
	promises{
		"reads no record":        {call: readTick, reply: []any{"", clockMs, absentTTL}},
		"reads the record":       {given: parts{latestTick("9")}, call: readTick, reply: []any{"9", clockMs, 700}},
		"records the first":      {call: recordTick, reply: []any{"", clockMs, 9000}, then: recorded},
		"records a later one":    {given: parts{latestTick("9")}, call: recordTick, reply: []any{"9", clockMs, 9000}, then: recorded},
		"keeps the same longer":  {given: parts{latestTick("50")}, call: recordTick, reply: []any{"50", clockMs, 9000}, then: recorded},
		"never goes back":        {given: parts{latestTick("100")}, call: recordTick, reply: []any{"100", clockMs, 700}},
		"a user's string":        {given: parts{latestTick("text")}, call: recordTick, reply: notANumberError},
		"a user's list":          {given: parts{listAt(tickKey)}, call: recordTick, reply: wrongTypeError},
		"a replica may be stale": {refused: asReplica, call: readTick, reply: replicaError},
	}.check(t)
}

func TestForget(t *testing.T) {
	forgotten := parts{lacking(tickKey)}
	promises{
		"a later tick":           {given: parts{latestTick("100")}, call: forgetTick, reply: []any{"100", 1}, then: forgotten},
		"a tick at that time":    {given: parts{latestTick("50")}, call: forgetTick, reply: []any{"50", 1}, then: forgotten},
		"not an earlier tick":    {given: parts{latestTick("49")}, call: forgetTick, reply: []any{"49", 0}},
		"no record":              {call: forgetTick, reply: []any{"", 0}},
		"a user's string":        {given: parts{latestTick("text")}, call: forgetTick, reply: notANumberError},
		"a user's list":          {given: parts{listAt(tickKey)}, call: forgetTick, reply: wrongTypeError},
		"a replica may be stale": {refused: asReplica, call: forgetTick, reply: replicaError},
	}.check(t)
}

func TestIndex(t *testing.T) {
	const ends = clockMs + 9000
	index := func(ttl int, jobs scores) parts { return parts{state{jobIndexKey: {scores: jobs}}.lasting(ttl)} }
	elevenExpired := scores{}
	for i := range 11 {
		elevenExpired[fmt.Sprint("old", i)] = float64(i)
	}
	promises{
		"the first job": {call: indexJob, reply: replyDone, then: index(9000, scores{"job": ends})},
		"a known job stays longer": {
			given: index(700, scores{"job": clockMs + 700}),
			call:  indexJob, reply: replyDone,
			then: index(9000, scores{"job": ends}),
		},
		"drops only what has expired": {
			given: index(dayMs, scores{"expired": clockMs - 1, "ending": clockMs, "daily": clockMs + dayMs}),
			call:  indexJob, reply: replyDone,
			then: index(dayMs, scores{"ending": clockMs, "job": ends, "daily": clockMs + dayMs}),
		},
		"drops ten at most": {
			given: index(700, elevenExpired),
			call:  indexJob, reply: replyDone,
			then: index(9000, scores{"old10": 10, "job": ends}),
		},
		"a full index loses the job that expires first": {
			given: index(dayMs, scores{"a": ends - 2, "b": ends - 1, "c": ends + 1}),
			call:  indexJob, reply: replyDone,
			then: index(dayMs, scores{"b": ends - 1, "job": ends, "c": ends + 1}),
		},
	}.check(t)
}
