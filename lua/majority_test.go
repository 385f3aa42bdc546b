package lua_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/holdfast-go/holdfast/lua"
)

const (
	tokenFloorKey, breakMarkKey = "holdfast:floor", "{k}:broken"
	releasesChannel             = "holdfast:free:k"

	voteTTL = 5000

	// An instance accepts the tokens from oldestToken, if its counter expires, to newestToken.
	tokenLead   = 3_000_000
	newestToken = clockUs + tokenLead
	oldestToken = clockUs - 6*dayMs*1000 + 1

	replyTokenLow   = -1
	replyTokenAhead = -2

	notANumberError failsWith = "is not a number"
)

var (
	brokenOnAMajority = textAt(breakMarkKey, "majority", 700)
	brokenOnOneServer = textAt(breakMarkKey, "1", 700)
	brokenFloor       = textAt(tokenFloorKey, "no number", noExpiry)

	// nothingToTell is the reply of the scripts that have no result.
	nothingToTell = []any{"", ""}
)

func floorAt(token int64) state { return textAt(tokenFloorKey, fmt.Sprint(token), noExpiry) }

// A proposal is the value of a lock with a token.
type proposal struct {
	value string
	token int64
}

func proposing(token int64) proposal { return proposal{fmt.Sprint(mine, ":", token), token} }

// proposingByClock is for a lock with fencing.ClockFloor, whose counter expires.
func proposingByClock(token int64) proposal { return proposal{fmt.Sprint(mine, ":0:", token), token} }

func (p proposal) held() state { return lockedBy(p.value, voteTTL) }

func (p proposal) accept() invocation {
	return invocation{lua.Accept, []string{"k", fence, tokenFloorKey}, []any{p.value, voteTTL, p.token, tokenLead}}
}

func (p proposal) keep() invocation {
	return invocation{lua.Keep, append(p.accept().keys, breakMarkKey), p.accept().args}
}

func (p proposal) giveUp() invocation {
	return invocation{lua.GiveUp, fenced, []any{p.value, releasesChannel, 0, p.token + 1, tokenLead}}
}

var (
	takeVote   = invocation{lua.Take, k, []any{mine, voteTTL}}
	giveUpVote = invocation{lua.GiveUp, k, []any{mine, releasesChannel, 0}}

	releasePublished = []string{releasesChannel + ": " + releasesChannel}
)

func TestTake(t *testing.T) {
	restore, held := invocation{lua.Take, []string{"k", breakMarkKey}, takeVote.args}, lockedBy(mine, voteTTL)
	promises{
		"a free lock":                            {call: takeVote, reply: replyTaken, then: parts{held}},
		"raises its own lease":                   {given: parts{lockedBy(mine, 700)}, call: takeVote, reply: []any{replyOwn}, then: parts{held}},
		"leaves its own longer lease":            {given: parts{heldByMe}, call: takeVote, reply: []any{replyOwn}},
		"another owner's":                        {given: parts{lockedBy(other, 700)}, call: takeVote, reply: []any{replyHeld, other, 700}},
		"a value that is no lock":                {given: parts{lockedBy(hugeValue, noExpiry)}, call: takeVote, reply: []any{replyHeld, hugeValueCut, -1}},
		"a value of another type":                {given: parts{listAt("k")}, call: takeVote, reply: wrongTypeError},
		"on a replica":                           {given: parts{heldByOther}, refused: asReplica, call: takeVote, reply: replicaError},
		"restores no broken lock":                {given: parts{brokenOnAMajority}, call: restore, reply: []any{replyHeld, "", 0}},
		"restores one that was broken only here": {given: parts{brokenOnOneServer}, call: restore, reply: replyTaken, then: parts{held}},
	}.check(t)
}

func TestAccept(t *testing.T) {
	accepts := func(p proposal, counterTTL int, given ...state) promise {
		return promise{given: given, call: p.accept(), reply: []any{replyTaken}, then: parts{p.held(), counterAt(p.token, counterTTL)}}
	}
	seven, tooOld := proposing(7).accept(), proposingByClock(oldestToken-1).accept()
	promises{
		"the first token":                              accepts(proposing(1), noExpiry),
		"a token above the counter and the floor":      accepts(proposing(7), noExpiry, counterAt(6, 700), floorAt(6)),
		"the oldest token":                             accepts(proposingByClock(oldestToken), weekMs),
		"the newest token, whose counter lasts longer": accepts(proposingByClock(newestToken), weekMs+tokenLead/1000),

		"not the counter":       {given: parts{counterAt(7, noExpiry), floorAt(3)}, call: seven, reply: []any{replyTokenLow, "7"}},
		"not below the counter": {given: parts{counterAt(9, noExpiry)}, call: seven, reply: []any{replyTokenLow, "9"}},
		"not the floor":         {given: parts{counterAt(3, noExpiry), floorAt(7)}, call: seven, reply: []any{replyTokenLow, "7"}},
		"no older token":        {call: tooOld, reply: []any{replyTokenLow, clockToken}},
		"no newer token":        {call: proposing(newestToken + 1).accept(), reply: []any{replyTokenAhead, clockToken}},
		"an old token learns of a counter ahead of the clock": {
			given: parts{counterAt(newestToken, 700)},
			call:  tooOld, reply: []any{replyTokenLow, fmt.Sprint(newestToken)},
		},

		"repeated":                {given: parts{proposing(7).held().lasting(700), counterAt(7, noExpiry)}, call: seven, reply: []any{replyOwn}},
		"another owner's":         {given: parts{heldByOther, counterAt(3, noExpiry)}, call: seven, reply: []any{replyHeld, other, 9000, "3"}},
		"a value that is no lock": {given: parts{lockedBy(hugeValue, 700)}, call: seven, reply: []any{replyHeld, hugeValueCut, 700, "0"}},
		"a value of another type": {given: parts{listAt("k")}, call: seven, reply: wrongTypeError},
		"a broken counter":        {given: parts{brokenCounter}, call: seven, reply: notANumberError},
		"a broken floor":          {given: parts{brokenFloor}, call: seven, reply: notANumberError},
		"on a replica":            {given: parts{heldByOther}, refused: asReplica, call: seven, reply: replicaError},
	}.check(t)
}

func TestKeep(t *testing.T) {
	keep, held, newest := proposing(7).keep(), proposing(7).held(), proposingByClock(newestToken)
	restored, notRestored := []any{replyTaken}, []any{replyHeld}
	promises{
		"raises the counter":               {given: parts{counterAt(6, 700)}, call: keep.withKeys(3), reply: restored, then: parts{held, counterAt(7, noExpiry)}},
		"creates the counter":              {call: proposing(1).keep(), reply: restored, then: parts{proposing(1).held(), counterAt(1, noExpiry)}},
		"leaves an equal counter":          {given: parts{counterAt(7, 700)}, call: keep, reply: restored, then: parts{held}},
		"below the counter and the floor":  {given: parts{counterAt(9, 700), floorAt(9)}, call: keep, reply: restored, then: parts{held}},
		"a lock that was broken only here": {given: parts{brokenOnOneServer}, call: keep, reply: restored, then: parts{held, counterAt(7, noExpiry)}},
		"the newest token":                 {call: newest.keep(), reply: restored, then: parts{newest.held(), counterAt(newestToken, weekMs+tokenLead/1000)}},

		"raises its own lease":        {given: parts{held.lasting(700)}, call: keep, reply: []any{replyOwn}, then: parts{held}},
		"leaves its own longer lease": {given: parts{held.lasting(9000)}, call: keep, reply: []any{replyOwn}},

		"no newer token":            {call: proposing(newestToken + 1).keep(), reply: notRestored},
		"no lock that was given up": {given: parts{counterAt(8, noExpiry)}, call: keep, reply: notRestored},
		"no lock that was broken":   {given: parts{brokenOnAMajority}, call: keep, reply: notRestored},
		"another value":             {given: parts{lockedBy(hugeValue, 700)}, call: keep, reply: []any{replyHeld, hugeValueCut}},
		"a value of another type":   {given: parts{listAt("k")}, call: keep, reply: notRestored},
		"a broken counter":          {given: parts{brokenCounter}, call: keep, reply: notRestored},
		"a broken floor":            {given: parts{brokenFloor}, call: keep, reply: notRestored},
	}.check(t)
}

func TestGiveUp(t *testing.T) {
	keep, kept := invocation{lua.GiveUp, k, []any{mine, releasesChannel, 700}}, lockedBy(mine+".kept", 700)
	breakLock, blocked := invocation{lua.GiveUp, []string{"k", breakMarkKey}, []any{mine, "break", 700}}, lockedBy(mine+":0.kept", 700)
	listening := []string{releasesChannel}
	promises{
		"deletes the lock": {given: parts{heldByMe}, call: giveUpVote, reply: replyDone, then: parts{noLock}},
		"notifies those who listen": {
			given: parts{heldByMe}, listening: listening,
			call: giveUpVote, reply: replyDone,
			then: parts{noLock}, published: releasePublished,
		},
		"if the user may count them": {given: parts{heldByMe}, refused: forbidding("PUBSUB"), call: giveUpVote, reply: replyDone, then: parts{noLock}},
		"absent":                     {listening: listening, call: giveUpVote, reply: replyAbsent},
		"another owner's":            {given: parts{heldByOther}, call: giveUpVote, reply: replyOthers},
		"a value of another type":    {given: parts{listAt("k")}, call: giveUpVote, reply: replyOthers},
		"a lock that cannot be read": {given: parts{heldByMe}, refused: noReading, call: giveUpVote, reply: permissionError},

		"keeps the lock":       {given: parts{heldByMe}, listening: listening, call: keep, reply: replyDone, then: parts{kept}},
		"keeps it only once":   {given: parts{kept.lasting(300)}, call: keep, reply: replyDone},
		"deletes no kept lock": {given: parts{kept}, call: giveUpVote, reply: replyOthers},

		"a Break leaves a mark for the rest of the lease": {
			given: parts{lockedBy(mine, 1)},
			call:  breakLock, reply: replyDone,
			then: parts{blocked, brokenOnAMajority.lasting(1)},
		},
		"a Break of a lock with a token": {
			given: parts{heldByMe},
			call:  invocation{lua.GiveUp, []string{"k", fence, breakMarkKey}, append(breakLock.args, 8, tokenLead)}, reply: replyDone,
			then: parts{blocked, brokenOnAMajority.lasting(9000), counterAt(8, noExpiry)},
		},
		"a Break leaves no mark for ever": {given: parts{lockedBy(mine, noExpiry)}, call: breakLock, reply: replyDone, then: parts{blocked}},
		"a Break of another owner":        {given: parts{heldByOther}, call: breakLock, reply: replyOthers},
	}.check(t)
}

func TestGiveUpEndsItsToken(t *testing.T) {
	giveUp, held := proposing(7).giveUp(), proposing(7).held()
	promises{
		"with the lock": {given: parts{held, counterAt(7, noExpiry)}, call: giveUp, reply: replyDone, then: parts{noLock, counterAt(8, noExpiry)}},
		"before its request arrives": {
			call: proposingByClock(newestToken).giveUp(), reply: replyAbsent,
			then: parts{counterAt(newestToken+1, weekMs+tokenLead/1000)},
		},
		"unless it is too far ahead":    {call: proposing(newestToken + 1).giveUp(), reply: replyAbsent},
		"only once":                     {given: parts{counterAt(8, 700)}, call: giveUp, reply: replyAbsent},
		"and lowers no counter":         {given: parts{counterAt(10, noExpiry)}, call: giveUp, reply: replyAbsent},
		"a broken counter stays":        {given: parts{held, brokenCounter}, call: giveUp, reply: replyDone, then: parts{noLock}},
		"a value of another type stays": {given: parts{held, listAt(fence)}, call: giveUp, reply: replyDone, then: parts{noLock}},
	}.check(t)
}

func TestFloor(t *testing.T) {
	raise := invocation{lua.Floor, []string{tokenFloorKey}, []any{10}}
	promises{
		"is created":  {call: raise, reply: "10", then: parts{floorAt(10)}},
		"rises":       {given: parts{floorAt(9)}, call: raise, reply: "10", then: parts{floorAt(10)}},
		"never falls": {given: parts{floorAt(11)}, call: raise, reply: "11"},
	}.check(t)
}

const announcementKey = "{k}:announcement"

func announcedBy(value string, ttl int) state { return textAt(announcementKey, value+"\naddress", ttl) }

func TestAnnounced(t *testing.T) {
	announcing := func(step invocation) invocation {
		return invocation{lua.Announced(step.script), slices.Concat(step.keys, []string{announcementKey}), slices.Concat(step.args, []any{"address"})}
	}
	promises{
		"begins with the lock": {
			given: parts{announcedBy(other, 700)},
			call:  announcing(takeVote), reply: replyTaken,
			then: parts{lockedBy(mine, voteTTL), announcedBy(mine, voteTTL)},
		},
		"lasts as long as the lock": {
			given: parts{heldByMe},
			call:  announcing(invocation{lua.Renew, k, takeVote.args}), reply: []any{replyLonger},
			then: parts{announcedBy(mine, 9000)},
		},
		"ends with the lock": {
			given: parts{heldByMe, announcedBy(mine, 9000)},
			call:  announcing(giveUpVote), reply: replyDone,
			then: parts{lacking("k", announcementKey)},
		},
		"that of another leader stays": {
			given: parts{lockedBy(mine+"0", 700), announcedBy(mine+"0", 700)},
			call:  announcing(giveUpVote), reply: replyOthers,
		},
	}.check(t)
}

func TestLeaderOnAnInstance(t *testing.T) {
	ask := invocation{lua.Leader, []string{"k", announcementKey}, nil}
	promises{
		"with its announcement":        {given: parts{heldByMe, announcedBy(mine, 700)}, call: ask, reply: []any{mine, "address"}},
		"not with that of another":     {given: parts{heldByMe, announcedBy(mine+"0", 700)}, call: ask, reply: []any{mine, ""}},
		"without one":                  {given: parts{heldByMe}, call: ask, reply: []any{mine, ""}},
		"of a lock that can have none": {given: parts{heldByMe}, call: ask.withKeys(1), reply: []any{mine, ""}},
		"a free lock":                  {given: parts{announcedBy(mine, 700)}, call: ask, reply: []any{"", ""}},
		"a value of another type":      {given: parts{listAt("k")}, call: ask, reply: wrongTypeError},
		"on a replica":                 {refused: asReplica, call: ask, reply: replicaError},
	}.check(t)
}

func TestAbout(t *testing.T) {
	const key = "{k}:about:" + mine
	describe := func(text string) invocation { return invocation{lua.About, []string{"k", key}, []any{mine, text}} }
	promises{
		"lasts as long as the lock":   {given: parts{heldByMe}, call: describe("text"), reply: nothingToTell, then: parts{textAt(key, "text", 9000)}},
		"never lasts for ever":        {given: parts{lockedBy(mine, noExpiry)}, call: describe("text"), reply: nothingToTell, then: parts{textAt(key, "text", 1)}},
		"needs the lock":              {given: parts{heldByOther}, call: describe("text"), reply: nothingToTell},
		"is removed without the lock": {given: parts{heldByOther, textAt(key, "text", 700)}, call: describe(""), reply: nothingToTell, then: parts{lacking(key)}},
	}.check(t)
}

func TestNotesOnAnInstance(t *testing.T) {
	notesFor := func(ttl int) invocation {
		return invocation{lua.Notes, []string{"a", "b", "c"}, []any{ttl, "1", "one", "2", "two", "3", "three"}}
	}
	deadline := fmt.Sprint(clockMs+5000, " ")
	older := fields{"0": "another flow's"}
	written := parts{
		hashAt("a", fields{"1": deadline + "one"}, 5000),
		hashAt("b", fields{"0": older["0"], "2": deadline + "two"}, 5000),
		hashAt("c", fields{"0": older["0"], "3": deadline + "three"}, 9000),
	}
	promises{
		"are written, and shorten no expiry": {
			given: parts{hashAt("b", older, 700), hashAt("c", older, 9000)},
			call:  notesFor(5000), reply: nothingToTell,
			then: written,
		},
		"are removed": {
			given: written,
			call:  notesFor(0), reply: nothingToTell,
			then: parts{lacking("a"), hashAt("b", older, 5000), hashAt("c", older, 9000)},
		},
	}.check(t)
}

func TestPeek(t *testing.T) {
	const lastByte = 2
	peek := invocation{lua.Peek, []string{"k", "absent", "list"}, []any{lastByte}}
	promises{
		"reads the beginning of each string": {
			given: parts{lockedBy("abcdef", 700), listAt("list")},
			call:  peek, reply: []any{"abc", 700, "", absentTTL, "", -1},
		},
		"fails without permission": {refused: noReading, call: peek, reply: permissionError},
	}.check(t)
}

func TestFields(t *testing.T) {
	read := invocation{lua.Fields, []string{"hash", "absent", "list"}, nil}
	given, now := parts{hashAt("hash", fields{"field": "value"}, 700), listAt("list")}, fmt.Sprint(clockMs)
	promises{
		"reads each hash":                       {given: given, call: read, reply: []any{now, []any{"field", "value"}, []any{}, nil}},
		"needs no permission for an absent one": {given: given, refused: forbidding("HGETALL"), call: read, reply: []any{now, nil, []any{}, nil}},
	}.check(t)
}

func TestTell(t *testing.T) {
	tell := invocation{lua.Tell, nil, []any{"channel", "text"}}
	promises{
		"publishes":                        {call: tell, reply: nothingToTell, published: []string{"channel: text"}},
		"does not fail without permission": {refused: forbidding("PUBLISH"), call: tell, reply: nothingToTell},
	}.check(t)
}
