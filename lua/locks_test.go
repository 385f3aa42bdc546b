package lua_test

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	miniserver "github.com/alicebob/miniredis/v2/server"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/lua"
)

const (
	descriptionKey, claimKey, waitsKey = "{k}:about", "{k}:claim", "{k}:waits"

	lockTTL = 1500

	// The owner that has drawn a lock's token, and the one that has detached the lock last.
	firstOwner, formerOwner = "first/3", "former/4"

	notAnIntegerError failsWith = "not an integer"
)

var (
	acquireLock   = invocation{lua.Acquire, k, []any{mine, lockTTL}}
	acquireFenced = invocation{lua.Acquire, fenced, acquireLock.args}
	releaseLock   = invocation{lua.Release, k, []any{mine}}
	extendLock    = invocation{lua.Extend, k, acquireLock.args}
	renewLock     = invocation{lua.Renew, k, acquireLock.args}
	detachLock    = invocation{lua.Detach, []string{"k", claimKey}, []any{mine, lockTTL, firstOwner}}
	attachLock    = invocation{lua.Attach, []string{"k", fence, claimKey}, []any{formerOwner, mine, lockTTL}}
	describeLock  = invocation{lua.Describe, []string{"k", descriptionKey}, []any{mine, "labels", 1234}}
	askForHolder  = invocation{lua.Holder, []string{"k", fence, descriptionKey}, nil}
	checkLeader   = invocation{lua.Lead, k, []any{mine, "PUBLISH", "followers"}}
	noteWait      = invocation{lua.Note, []string{waitsKey}, []any{"id", "text", lockTTL}}

	justTaken = lockedBy(mine, lockTTL)
)

// with returns the call with further arguments.
func (call invocation) with(args ...any) invocation {
	call.args = slices.Concat(call.args, args)
	return call
}

func describedBy(owner string, ttl int) state {
	return hashAt(descriptionKey, fields{"owner": owner, "about": "labels", "since": "1234"}, ttl)
}

func detachedBy(owner string, ttl int) state { return lockedBy(owner+".detached", ttl) }

func claimOf(owner string, ttl int) state { return hashAt(claimKey, fields{owner: firstOwner}, ttl) }

func TestAcquire(t *testing.T) {
	promises{
		"a free lock":                      {call: acquireLock, reply: []any{replyTaken, "0"}, then: parts{justTaken}},
		"a repetition starts no new lease": {given: parts{heldByMe}, call: acquireLock, reply: []any{replyOwn, "0", 9000}},
		"another owner's":                  {given: parts{heldByOther}, call: acquireFenced, reply: []any{replyHeld, other, 9000}},
		"a user's long string":             {given: parts{lockedBy(hugeValue, noExpiry)}, call: acquireLock, reply: []any{replyHeld, hugeValueCut, -1}},
		"a user's list":                    {given: parts{listAt("k")}, call: acquireFenced, reply: wrongTypeError},
		"a replica confirms no grant":      {given: parts{heldByMe}, refused: asReplica, call: acquireLock, reply: replicaError},
		"a replica names no holder":        {given: parts{heldByOther}, refused: asReplica, call: acquireLock, reply: replicaError},
		"with a description": {
			call:  invocation{lua.Acquire, describeLock.keys, []any{mine, lockTTL, 0, "labels", 1234}},
			reply: []any{replyTaken, "0"}, then: parts{justTaken, describedBy(mine, lockTTL)},
		},
		"a description that fails does not cost the lock": {
			refused: forbidding("HSET", "PEXPIRE"),
			call:    invocation{lua.Acquire, describeLock.keys, []any{mine, lockTTL, 0, "labels", 1234}},
			reply:   []any{replyTaken, "0"}, then: parts{justTaken},
		},
		"with a description and a token": {
			given: parts{describedBy(other, 9000)},
			call:  invocation{lua.Acquire, askForHolder.keys, []any{mine, lockTTL, 1, "labels", 1234}},
			reply: []any{replyTaken, clockToken}, then: parts{justTaken, describedBy(mine, lockTTL), counterAt(clockUs, weekMs)},
		},
	}.check(t)
}

func TestAcquireDrawsAToken(t *testing.T) {
	draws := func(counter state, token int64) promise {
		return promise{
			given: parts{counter},
			call:  acquireFenced, reply: []any{replyTaken, fmt.Sprint(token)},
			then: parts{justTaken, counterAt(token, noExpiry)},
		}
	}
	promises{
		"the clock, without a counter":        draws(nil, clockUs),
		"the clock, if the counter is behind": draws(counterAt(7, noExpiry), clockUs),
		"the next, in the same microsecond":   draws(counterAt(clockUs, noExpiry), clockUs+1),
		"all digits, beyond Lua's 53 bits":    draws(counterAt(math.MaxInt64-1, noExpiry), math.MaxInt64),
		"the counter loses its expiry":        draws(counterAt(clockUs+7, 700), clockUs+8),
		"the counter expires on request": {
			given: parts{counterAt(7, noExpiry)},
			call:  acquireFenced.with(1), reply: []any{replyTaken, clockToken},
			then: parts{justTaken, counterAt(clockUs, weekMs)},
		},
		"a repetition gets the same": {
			given: parts{heldByMe, counterAt(math.MaxInt64, noExpiry)},
			call:  acquireFenced, reply: []any{replyOwn, "9223372036854775807", 9000},
		},
		"a repetition gets none from a lost counter": {given: parts{heldByMe}, call: acquireFenced, reply: []any{replyOwn, "0", 9000}},

		"no lock if the counter is exhausted": {given: parts{counterAt(math.MaxInt64, noExpiry)}, call: acquireFenced, reply: failsWith("overflow")},
		"no lock if the counter is no number": {given: parts{brokenCounter}, call: acquireFenced, reply: notAnIntegerError},
		"no lock if the counter is a list":    {given: parts{listAt(fence)}, call: acquireFenced, reply: wrongTypeError},
	}.check(t)
}

func TestTokenKeepsTheLeadingZerosOfItsMicroseconds(t *testing.T) {
	s := newServer(t)
	s.SetTime(time.UnixMicro(7_000_042))
	require.Equal(t, []any{replyTaken, "7000042"}, s.invoke(acquireFenced))
}

func TestAll(t *testing.T) {
	const secondFence, secondOwner = "{l}:fence", "me/2"
	takeAll := func(countersExpire bool) invocation {
		return invocation{lua.All, []string{"k", "l", fence, secondFence}, []any{lockTTL, countersExpire, mine, secondOwner}}
	}
	secondCounter := func(token int64, ttl int) state { return textAt(secondFence, fmt.Sprint(token), ttl) }
	withTokens, plain := takeAll(false), takeAll(false).withKeys(2)
	second, none := textAt("l", secondOwner, lockTTL), []any{}
	promises{
		"free locks": {call: plain, reply: []any{"0", "0"}, then: parts{justTaken, second}},
		"each has its own counter": {
			given: parts{secondCounter(clockUs, noExpiry)},
			call:  withTokens, reply: []any{clockToken, fmt.Sprint(clockUs + 1)},
			then: parts{justTaken, second, counterAt(clockUs, noExpiry), secondCounter(clockUs+1, noExpiry)},
		},
		"the counters expire on request": {
			call: takeAll(true), reply: []any{clockToken, clockToken},
			then: parts{justTaken, second, counterAt(clockUs, weekMs), secondCounter(clockUs, weekMs)},
		},
		"none if a token cannot be drawn": {
			given: parts{listAt(secondFence)},
			call:  withTokens, reply: wrongTypeError,
			then: parts{counterAt(clockUs, noExpiry)},
		},
		"stops at a token that cannot be stored": {
			given: parts{counterAt(7, 700)}, refused: forbidding("SET"),
			call: withTokens, reply: permissionError,
			then: parts{counterAt(8, 700)},
		},
		"none if the first is held": {given: parts{heldByOther}, call: withTokens, reply: none},
		"none if the last is held":  {given: parts{textAt("l", other, 700)}, call: withTokens, reply: none},
		"none if one is a list":     {given: parts{listAt("l")}, call: withTokens, reply: none},

		"a repetition":                    {given: parts{heldByMe, second}, call: plain, reply: []any{"0", "0"}},
		"a repetition reads the counters": {given: parts{heldByMe, second, secondCounter(8, 700)}, call: withTokens, reply: []any{"0", "8"}},
		"a repetition after one is gone":  {given: parts{second}, call: withTokens, reply: none},
		"a repetition after one is taken": {given: parts{heldByOther, second}, call: withTokens, reply: none},
		"a repetition on a replica":       {given: parts{heldByMe, second}, refused: asReplica, call: plain, reply: replicaError},
	}.check(t)
}

func TestOnlyTheOwnerHasTheLock(t *testing.T) {
	for name, call := range map[string]invocation{"Release": releaseLock, "Extend": extendLock, "Detach": detachLock, "Lead": checkLeader} {
		t.Run(name, promises{
			"absent":          {call: call, reply: replyAbsent},
			"another owner's": {given: parts{heldByOther}, call: call, reply: replyOthers},
			"a user's list":   {given: parts{listAt("k")}, call: call, reply: replyOthers},

			"an unreadable lock is not lost":  {given: parts{heldByMe}, refused: noReading, call: call, reply: permissionError},
			"a replica cannot call it absent": {refused: asReplica, call: call, reply: replicaError},
			"a replica cannot call it taken":  {given: parts{heldByOther}, refused: asReplica, call: call, reply: replicaError},
		}.check)
	}
}

func TestSimilarValuesAreOtherOwners(t *testing.T) {
	for _, value := range []string{"", mine + "x", mine[:3], strings.ToUpper(mine), "\x00\xff", "1"} {
		held := parts{lockedBy(value, 700)}
		t.Run(value, promises{
			"Acquire": {given: held, call: acquireLock, reply: []any{replyHeld, value, 700}},
			"Release": {given: held, call: releaseLock, reply: replyOthers},
			"Extend":  {given: held, call: extendLock, reply: replyOthers},
			"Renew":   {given: held, call: renewLock, reply: []any{replyOthers}},
		}.check)
	}
}

func TestWhichServerMayReportALoss(t *testing.T) {
	cutOff, taken := refusal{"NOREPLICAS", asReplica.commands}, parts{heldByOther}
	promises{
		"not one without its replicas": {given: taken, refused: cutOff, call: extendLock, reply: cutOff.reply},
		"a full one":                   {given: taken, refused: refusal{"OOM", []string{"SET"}}, call: extendLock, reply: replyOthers},
		"one that forbids PTTL":        {refused: forbidding("PTTL"), call: extendLock, reply: replyAbsent},
	}.check(t)
}

// A PEXPIRE without a number would count as an error in the server's statistics.
func TestHealthyServerReportsALossWithoutAnError(t *testing.T) {
	for reply, given := range map[int]state{replyAbsent: nil, replyOthers: heldByOther} {
		s := serverWith(t, given)
		s.Server().SetPreHook(func(_ *miniserver.Peer, command string, args ...string) (replied bool) {
			if command == "PEXPIRE" {
				assert.Regexp(t, `^\d+$`, args[1])
			}
			return false
		})
		require.Equal(t, reply, s.invoke(extendLock))
	}
}

// inLastMillisecond returns a server whose PTTL replies 0, which miniredis never does.
func inLastMillisecond(t *testing.T, given ...state) *server {
	s := serverWith(t, given...)
	s.Server().SetPreHook(func(peer *miniserver.Peer, command string, _ ...string) (replied bool) {
		if command == "PTTL" {
			peer.WriteInt(0)
		}
		return command == "PTTL"
	})
	return s
}

func TestLockThatExpiresDuringAScriptLeavesNoKey(t *testing.T) {
	s := inLastMillisecond(t)
	require.Equal(t, replyAbsent, s.invoke(extendLock))
	s.FastForward(time.Millisecond)
	require.Empty(t, s.Keys())
}

func TestReleaseWithoutAQueue(t *testing.T) {
	keep, kept := releaseLock.with("", 700), mine+".kept"
	promises{
		"deletes the lock":             {given: parts{heldByMe}, call: releaseLock, reply: replyDone, then: parts{noLock}},
		"deletes it without a minimum": {given: parts{heldByMe}, call: releaseLock.with("", ""), reply: replyDone, then: parts{noLock}},
		"keeps it for a minimum":       {given: parts{heldByMe}, call: keep, reply: replyDone, then: parts{lockedBy(kept, 700)}},
		"a repetition adds no time":    {given: parts{lockedBy(kept, 300)}, call: keep, reply: replyDone},
		"keeps no absent lock":         {call: keep, reply: replyAbsent},
	}.check(t)
}

func TestFreeAll(t *testing.T) {
	const leftAlone = 2
	freeAll := invocation{lua.FreeAll, []string{"l", "{l}:queue", "k", ticketsKey}, []any{"me/2", "", mine, ""}}
	keepSecond := invocation{lua.FreeAll, freeAll.keys, []any{"me/2", "", mine, 700}}
	first, firstGone, onlyFirst := textAt("l", "me/2", 700), parts{lacking("l")}, []any{replyDone, leftAlone}
	promises{
		"the owner's": {given: parts{first, heldByMe}, call: freeAll, reply: []any{replyDone, replyDone}, then: parts{lacking("l", "k")}},
		"one is kept": {
			given: parts{first, heldByMe}, call: keepSecond, reply: []any{replyDone, replyDone}, then: parts{lacking("l"), lockedBy(mine+".kept", 700)},
		},
		"one to keep has a waiter":  {given: parts{first, heldByMe, queueOf(ann)}, call: keepSecond, reply: onlyFirst, then: firstGone},
		"one to keep, on a replica": {given: parts{first, heldByMe}, refused: asReplica, call: keepSecond, reply: []any{leftAlone, leftAlone}},
		"another owner's":           {given: parts{first, heldByOther}, call: freeAll, reply: onlyFirst, then: firstGone},
		"somebody waits":            {given: parts{first, heldByMe, queueOf(ann)}, call: freeAll, reply: onlyFirst, then: firstGone},
		"absent":                    {given: parts{first}, call: freeAll, reply: onlyFirst, then: firstGone},
		"unreadable queues":         {given: parts{first, heldByMe}, refused: forbidding("EXISTS"), call: freeAll, reply: []any{leftAlone, leftAlone}},
		"on a replica":              {given: parts{first, heldByMe}, refused: asReplica, call: freeAll, reply: []any{leftAlone, leftAlone}},
	}.check(t)
}

func TestExtend(t *testing.T) {
	promises{
		"lengthens":      {given: parts{lockedBy(mine, 700)}, call: extendLock, reply: replyDone, then: parts{justTaken}},
		"shortens":       {given: parts{heldByMe}, call: extendLock, reply: replyDone, then: parts{justTaken}},
		"adds an expiry": {given: parts{lockedBy(mine, noExpiry)}, call: extendLock, reply: replyDone, then: parts{justTaken}},
	}.check(t)
}

func TestRenew(t *testing.T) {
	const blocked = -4
	renewed := []any{replyDone}
	promises{
		"lengthens":          {given: parts{lockedBy(mine, 700)}, call: renewLock, reply: renewed, then: parts{justTaken}},
		"adds an expiry":     {given: parts{lockedBy(mine, noExpiry)}, call: renewLock, reply: renewed, then: parts{justTaken}},
		"a whole lease":      {given: parts{justTaken}, call: renewLock, reply: renewed},
		"never shortens":     {given: parts{heldByMe}, call: renewLock, reply: []any{replyLonger}},
		"blocked by a Break": {given: parts{lockedBy(mine+":0.kept", 700)}, call: renewLock, reply: []any{blocked}},
		"unreadable":         {given: parts{heldByMe}, refused: noReading, call: renewLock, reply: []any{"NOPERM refused by the test"}},
		"held on a replica":  {given: parts{heldByMe}, refused: asReplica, call: renewLock, reply: replicaError},
		"lost on a replica":  {refused: asReplica, call: renewLock, reply: replicaError},
		"no locks":           {call: invocation{script: lua.Renew}, reply: []any{}},
		"each lock by itself": {
			given: parts{textAt("a", "o/a", 700), textAt("b", other, 700), listAt("d"), textAt("e", "o/e", 3000)},
			call:  invocation{lua.Renew, []string{"a", "b", "c", "d", "e"}, []any{"o/a", 2000, "o/b", 3000, "o/c", 4000, "o/d", 5000, "o/e", 6000}},
			reply: []any{replyDone, replyOthers, replyAbsent, replyOthers, replyDone},
			then:  parts{textAt("a", "o/a", 2000), textAt("e", "o/e", 6000)},
		},
	}.check(t)
}

func TestDetach(t *testing.T) {
	promises{
		"leaves the lock": {given: parts{heldByMe}, call: detachLock.withKeys(1), reply: replyDone, then: parts{detachedBy(mine, lockTTL)}},
		"replaces the claim": {
			given: parts{heldByMe, claimOf(formerOwner, 700)},
			call:  detachLock, reply: replyDone,
			then: parts{detachedBy(mine, lockTTL), claimOf(mine, lockTTL)},
		},
		"a repetition adds no time": {given: parts{detachedBy(mine, 700)}, call: detachLock, reply: replyDone},
		"a repetition on a replica": {given: parts{detachedBy(mine, 700)}, refused: asReplica, call: detachLock.withKeys(1), reply: replicaError},
		"a loss on a replica":       {refused: asReplica, call: detachLock.withKeys(1), reply: replicaError},
		"left by another owner":     {given: parts{detachedBy(other, 700)}, call: detachLock, reply: replyOthers},
	}.check(t)
}

func TestAttach(t *testing.T) {
	const noToken failsWith = "the lock has no token"
	plain, left, counter, claim := attachLock.withKeys(1), detachedBy(formerOwner, 700), counterAt(1, noExpiry), claimOf(formerOwner, 700)
	promises{
		"takes the lock":     {given: parts{left}, call: plain, reply: []any{replyTaken, "0", 700, ""}, then: parts{justTaken}},
		"never shortens":     {given: parts{left.lasting(9000)}, call: plain, reply: []any{replyTaken, "0", 9000, ""}, then: parts{heldByMe}},
		"keeps the token":    {given: parts{left, counter}, call: attachLock, reply: []any{replyTaken, "1", 700, ""}, then: parts{justTaken}},
		"names the claimant": {given: parts{left, counter, claim}, call: attachLock, reply: []any{replyTaken, "1", 700, firstOwner}, then: parts{justTaken}},
		"a repetition":       {given: parts{heldByMe, counter, claim}, call: attachLock, reply: []any{replyOwn, "1", 9000, firstOwner}},

		"absent":                {call: attachLock, reply: []any{replyHeld, "", absentTTL}},
		"never left":            {given: parts{lockedBy(formerOwner, 700)}, call: plain, reply: []any{replyHeld, formerOwner, 700}},
		"left by another owner": {given: parts{detachedBy(other, 700)}, call: plain, reply: []any{replyHeld, other + ".detached", 700}},
		"a user's long string":  {given: parts{lockedBy(hugeValue, 700)}, call: plain, reply: []any{replyHeld, hugeValueCut, 700}},
		"a user's list":         {given: parts{listAt("k")}, call: plain, reply: wrongTypeError},
		"a lost counter":        {given: parts{left}, call: attachLock, reply: noToken},
		"a broken counter":      {given: parts{left, brokenCounter}, call: attachLock, reply: noToken},
		"on a replica":          {refused: asReplica, call: plain, reply: replicaError},
	}.check(t)
}

// moveTo returns a call that replaces the value of formerOwner, or the one that it has left.
func moveTo(value string) invocation {
	return invocation{lua.Move, []string{"k", descriptionKey, claimKey, fence}, []any{value, lockTTL, formerOwner, formerOwner + ".detached"}}
}

func TestMove(t *testing.T) {
	move, left, moved := moveTo(mine), detachedBy(formerOwner, 700), []any{replyDone, mine, lockTTL}
	companions := parts{describedBy(formerOwner, 300), claimOf(formerOwner, 300), counterAt(7, 300)}.merged()
	promises{
		"from the first value": {given: parts{lockedBy(formerOwner, 700)}, call: move.withKeys(1), reply: moved, then: parts{justTaken}},
		"from the last value":  {given: parts{left}, call: move, reply: moved, then: parts{justTaken}},
		"never shortens, and the companions last as long": {
			given: parts{left.lasting(9000), companions},
			call:  move, reply: []any{replyDone, mine, 9000},
			then: parts{heldByMe, companions.lasting(9000)},
		},
		"shortens no counter":      {given: parts{left, counterAt(7, weekMs)}, call: move, reply: moved, then: parts{justTaken}},
		"lets no counter expire":   {given: parts{left, counterAt(7, noExpiry)}, call: move, reply: moved, then: parts{justTaken}},
		"deletes":                  {given: parts{left}, call: moveTo(""), reply: []any{replyDone}, then: parts{noLock}},
		"deletes no other owner's": {given: parts{heldByOther}, call: moveTo(""), reply: []any{replyOthers, other, 9000}},
		"only reads":               {given: parts{lockedBy("0", 700)}, call: invocation{lua.Move, k, []any{"", 0}}, reply: []any{replyOthers, "0", 700}},
		"creates no lock":          {given: parts{companions}, call: move, reply: []any{replyAbsent, "", absentTTL}},
		"a user's long string":     {given: parts{lockedBy(hugeValue, 700)}, call: move, reply: []any{replyOthers, hugeValueCut, 700}},
		"a user's list":            {given: parts{listAt("k")}, call: move, reply: wrongTypeError},
		"on a replica":             {refused: asReplica, call: move, reply: replicaError},
	}.check(t)
}

func TestDescribe(t *testing.T) {
	described := parts{describedBy(mine, 9000)}
	promises{
		"for as long as the lock": {given: parts{heldByMe}, call: describeLock, reply: replyDone, then: described},
		"after another holder":    {given: parts{heldByMe, describedBy(other, dayMs)}, call: describeLock, reply: replyDone, then: described},
		"a lock without expiry":   {given: parts{lockedBy(mine, noExpiry)}, call: describeLock, reply: replyDone},
		"another owner's":         {given: parts{heldByOther, describedBy(other, 700)}, call: describeLock, reply: replyAbsent},
		"absent":                  {call: describeLock, reply: replyAbsent},
	}.check(t)
}

func TestHolder(t *testing.T) {
	counter, description := counterAt(7, noExpiry), describedBy(other, 700)
	promises{
		"a holder":                  {given: parts{heldByOther, counter, description}, call: askForHolder, reply: []any{other, 9000, "7", "labels"}},
		"a former one's labels":     {given: parts{heldByMe, description}, call: askForHolder, reply: []any{mine, 9000, "", ""}},
		"a free lock":               {given: parts{counter, description}, call: askForHolder, reply: []any{"", absentTTL, "7", ""}},
		"a counter of another type": {given: parts{heldByOther, listAt(fence)}, call: askForHolder, reply: []any{other, 9000, "", ""}},
		"a user's long string":      {given: parts{lockedBy(hugeValue, 700)}, call: askForHolder, reply: []any{hugeValueCut, 700, "", ""}},
		"a user's list":             {given: parts{listAt("k")}, call: askForHolder, reply: wrongTypeError},
		"on a replica":              {refused: asReplica, call: askForHolder, reply: replicaError},
	}.check(t)
}

func TestLead(t *testing.T) {
	leading, told := parts{heldByMe}, []string{"followers: 9000 " + mine}
	promises{
		"tells the followers":            {given: leading, listening: []string{"followers"}, call: checkLeader, reply: []any{replyDone, 1}, published: told},
		"without followers":              {given: leading, call: checkLeader, reply: []any{replyDone, 0}, published: told},
		"without permission":             {given: leading, refused: forbidding("PUBLISH"), call: checkLeader, reply: []any{replyDone, 0}},
		"a former primary tells nothing": {given: leading, refused: asReplica, call: checkLeader, reply: replicaError},
	}.check(t)
}

func TestNote(t *testing.T) {
	earlier, both := hashAt(waitsKey, fields{"earlier": "wait"}, 700), hashAt(waitsKey, fields{"earlier": "wait", "id": "text"}, lockTTL)
	promises{
		"the first":      {call: noteWait, reply: replyDone, then: parts{hashAt(waitsKey, fields{"id": "text"}, lockTTL)}},
		"lengthens":      {given: parts{earlier}, call: noteWait, reply: replyDone, then: parts{both}},
		"never shortens": {given: parts{earlier.lasting(9000)}, call: noteWait, reply: replyDone, then: parts{both.lasting(9000)}},
	}.check(t)
}

func raiseCounter(token string, expires bool) invocation {
	return invocation{lua.Counter, []string{fence}, []any{token, expires}}
}

func TestCounter(t *testing.T) {
	raise, raised := raiseCounter("50", false), parts{counterAt(50, noExpiry)}
	keep := raiseCounter("", true).with(9000)
	promises{
		"restores a lost one":          {call: raise, reply: replyDone, then: raised},
		"raises a lower one":           {given: parts{counterAt(49, 700)}, call: raise, reply: replyDone, then: raised},
		"raises one with fewer digits": {given: parts{counterAt(9, 700)}, call: raise, reply: replyDone, then: raised},
		"raises one beyond Lua's 53 bits": {
			given: parts{counterAt(math.MaxInt64-1, 700)},
			call:  raiseCounter("9223372036854775807", true), reply: replyDone,
			then: parts{counterAt(math.MaxInt64, weekMs)},
		},
		"leaves an equal one":         {given: parts{counterAt(50, 700)}, call: raise, reply: replyDone},
		"leaves a higher one":         {given: parts{counterAt(51, 700)}, call: raiseCounter("50", true), reply: replyDone},
		"leaves one with more digits": {given: parts{counterAt(100, 700)}, call: raise, reply: replyDone},

		"keeps it longer":              {given: parts{counterAt(7, 1)}, call: keep, reply: replyDone, then: parts{counterAt(7, 9000)}},
		"never shortens":               {given: parts{counterAt(7, weekMs)}, call: keep, reply: replyDone},
		"adds no expiry":               {given: parts{counterAt(7, noExpiry)}, call: keep, reply: replyDone},
		"creates none without a token": {call: keep, reply: replyDone},
		"a user's list":                {given: parts{listAt(fence)}, call: raise, reply: wrongTypeError},
		"on a replica":                 {given: raised, refused: asReplica, call: raise, reply: replicaError},
	}.check(t)
}

func TestCounterIsKeptInItsLastMillisecond(t *testing.T) {
	s := inLastMillisecond(t, counterAt(7, 1))
	require.Equal(t, replyDone, s.invoke(raiseCounter("", true).with(9000)))
	s.requireState(counterAt(7, 9000))
}

func TestTime(t *testing.T) {
	micros, err := serverWith(t).c.Eval(t.Context(), lua.Time, k).Int64()
	require.NoError(t, err)
	require.Equal(t, clockUs, micros)
}
