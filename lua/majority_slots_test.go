package lua_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/holdfast-go/holdfast/lua"
)

const (
	slotListKey = "{k}:slots"
	slotsValue  = "WithLimit/00000000-0000-0000-0000-000000000000.group"
)

// A listedSlot is an entry in the list of a limit's places on one instance.
type listedSlot struct{ slot, limit, left int }

// slotList returns the lock and the list, which last as long as the last entry. The summary has 'n' for each slot that is
// taken, and the number of places under each limit; see slots.lua.
func slotList(summary string, entries ...listedSlot) state {
	list := summary
	for _, e := range entries {
		list += fmt.Sprintf("%d:%d:%d ", e.slot, e.limit, clockMs+e.left)
	}
	return state{"k": {text: slotsValue}, slotListKey: {text: list}}.lasting(entries[len(entries)-1].left)
}

func keyOfSlot(slot int) string { return fmt.Sprint("{k}:slot:", slot) }

func slotHeldBy(slot int, value string, ttl int) state { return textAt(keyOfSlot(slot), value, ttl) }

// inSlot returns the call for one place of a limit.
func (call invocation) inSlot(slot, limit int, verb string) invocation {
	keys := slices.Concat([]string{keyOfSlot(slot)}, call.keys[1:], []string{"k", slotListKey})
	if verb == "yield" {
		keys = append(keys, ticketsKey)
	}
	return invocation{lua.Slotted(call.script), keys, slices.Concat(call.args, []any{slot, limit, verb})}
}

func TestTakeASlot(t *testing.T) {
	// Each reply ends with the slots that were vacant, and the smallest limit.
	takenFrom := func(vacant string, limit int) []any { return []any{replyTaken, "", 0, vacant, limit} }
	barred := func(vacant string, limit int) []any { return []any{replyHeld, slotsValue, 9000, vacant, limit} }
	take, held, own := takeVote.inSlot(1, 3, "take"), slotHeldBy(1, mine, voteTTL), listedSlot{1, 3, voteTTL}
	alone := slotList("yn/3=1, ", own)
	promises{
		"of a free lock": {call: take, reply: takenFrom("yyy", 3), then: parts{held, alone}},
		"with a token": {
			call: proposing(7).accept().inSlot(1, 3, "take"), reply: takenFrom("yyy", 3),
			then: parts{slotHeldBy(1, proposing(7).value, voteTTL), alone, counterAt(7, noExpiry)},
		},
		"not with a token that is too low": {
			given: parts{counterAt(7, noExpiry)},
			call:  proposing(7).accept().inSlot(1, 3, "take"), reply: []any{replyTokenLow, "7"},
		},
		"the last one, in the order of the deadlines": {
			given: parts{slotList("nyn/3=2, ", listedSlot{2, 3, 0}, listedSlot{0, 3, 9000})},
			call:  take, reply: takenFrom("nyn", 3),
			then: parts{held, slotList("nnn/3=3, ", listedSlot{2, 3, 0}, own, listedSlot{0, 3, 9000})},
		},
		"after places with a smaller limit have ended": {
			given: parts{slotList("nn/2=2, ", listedSlot{0, 2, -2}, listedSlot{1, 2, -1}).lasting(700), slotHeldBy(1, other, 700)},
			call:  take, reply: takenFrom("yyy", 3),
			then: parts{held, alone},
		},
		"after one of two places has ended": {
			given: parts{slotList("nyn/3=2, ", listedSlot{2, 3, -1}, listedSlot{0, 3, 9000})},
			call:  take, reply: takenFrom("nyy", 3),
			then: parts{held, slotList("nny/3=2, ", own, listedSlot{0, 3, 9000})},
		},
		"after the lock was broken": {
			given: parts{alone.lasting(700), slotHeldBy(1, other, 700), noLock},
			call:  take, reply: takenFrom("yyy", 3),
			then: parts{held, alone},
		},
		"in the unsorted list of an earlier format": {
			given: parts{slotList("", listedSlot{3, 4, 9000}, listedSlot{1, 5, -500}, listedSlot{0, 4, 2000})},
			call:  takeVote.inSlot(2, 4, "take"), reply: takenFrom("nyyn", 4),
			then: parts{slotHeldBy(2, mine, voteTTL), slotList("nynn/4=3, ", listedSlot{0, 4, 2000}, listedSlot{2, 4, voteTTL}, listedSlot{3, 4, 9000})},
		},
		"repeated": {given: parts{held, alone}, call: take, reply: []any{replyOwn}},
		"not another owner's": {
			given: parts{slotList("nn/3=2, ", listedSlot{1, 3, 700}, listedSlot{0, 3, 9000}), slotHeldBy(1, other, 700)},
			call:  take, reply: []any{replyHeld, other, 700, "nny", 3},
		},
		"not one that is listed, although its key is lost": {
			given: parts{slotList("yn/3=1, ", listedSlot{1, 3, 9000})},
			call:  take, reply: barred("yny", 3),
		},
		"none beyond a holder's smaller limit": {
			given: parts{slotList("n/2=1, ", listedSlot{0, 2, 9000})},
			call:  takeVote.inSlot(2, 3, "take"), reply: barred("ny-", 2),
		},
		"none if the caller's smaller limit is reached": {
			given: parts{slotList("yynn/4=1,5=1, ", listedSlot{2, 4, 700}, listedSlot{3, 5, 9000})},
			call:  takeVote.inSlot(0, 2, "take"), reply: barred("--nn-", 2),
		},
		"none of an exclusive lock":           {given: parts{alone, heldByOther}, call: take, reply: []any{replyHeld, other, 9000}},
		"none if the list was evicted":        {given: parts{lockedBy(slotsValue, 9000)}, call: take, reply: []any{replyHeld, slotsValue, 9000}},
		"a lock of another type":              {given: parts{listAt("k")}, call: take, reply: wrongTypeError},
		"a slot of another type":              {given: parts{listAt(keyOfSlot(1))}, call: take, reply: wrongTypeError},
		"a listed slot of another type":       {given: parts{alone, listAt(keyOfSlot(1))}, call: take, reply: wrongTypeError},
		"a replica names no exclusive holder": {given: parts{heldByOther}, refused: asReplica, call: take, reply: replicaError},
		"a replica names no taken slot":       {given: parts{alone}, refused: asReplica, call: take, reply: replicaError},

		"yields to a waiter":         {given: parts{lineOf(amy)}, call: takeVote.inSlot(1, 3, "yield"), reply: []any{replyHeld, "", 0, "---", 3}},
		"need not yield without one": {call: takeVote.inSlot(1, 3, "yield"), reply: takenFrom("yyy", 3), then: parts{held, alone}},

		"a restore ignores the limits": {
			given: parts{slotList("n/1=1, ", listedSlot{0, 1, voteTTL})},
			call:  takeVote.inSlot(1, 3, "restore"), reply: replyTaken,
			then: parts{held, slotList("nn/1=1,3=1, ", listedSlot{0, 1, voteTTL}, own)},
		},
		"but not an exclusive lock": {given: parts{heldByOther}, call: takeVote.inSlot(1, 3, "restore"), reply: []any{replyHeld, other, 9000}},
	}.check(t)
}

func TestListFollowsItsSlots(t *testing.T) {
	early, own, late := listedSlot{2, 3, 2000}, listedSlot{1, 3, voteTTL}, listedSlot{0, 3, 9000}
	held, all, rest := slotHeldBy(1, mine, voteTTL), slotList("nnn/3=3, ", early, own, late), slotList("nyn/3=2, ", early, late)
	extend := func(ttl int) invocation { return invocation{lua.Extend, k, []any{mine, ttl}}.inSlot(1, 3, "") }
	giveUp, freed := giveUpVote.inSlot(1, 3, ""), lacking(keyOfSlot(1))
	promises{
		"a longer lease": {
			given: parts{held, all},
			call:  extend(20000), reply: replyDone,
			then: parts{held.lasting(20000), slotList("nnn/3=3, ", early, late, listedSlot{1, 3, 20000})},
		},
		"a shorter lease": {
			given: parts{held, all},
			call:  extend(700), reply: replyDone,
			then: parts{held.lasting(700), slotList("nnn/3=3, ", listedSlot{1, 3, 700}, early, late)},
		},
		"a release that keeps the place": {
			given: parts{held, all},
			call:  invocation{lua.GiveUp, k, []any{mine, "", 3000}}.inSlot(1, 3, ""), reply: replyDone,
			then: parts{slotHeldBy(1, mine+".kept", 3000), slotList("nnn/3=3, ", early, listedSlot{1, 3, 3000}, late)},
		},
		"a Break": {
			given: parts{held, all},
			call:  invocation{lua.GiveUp, []string{"k", breakMarkKey}, []any{mine, "break", 3000}}.inSlot(1, 3, ""), reply: replyDone,
			then: parts{
				slotHeldBy(1, mine+":0.kept", 3000), brokenOnAMajority.lasting(voteTTL),
				slotList("nnn/3=3, ", early, listedSlot{1, 3, 3000}, late),
			},
		},
		"a release": {given: parts{held, all}, call: giveUp, reply: replyDone, then: parts{freed, rest}},
		"a release while the last other place ends": {
			given: parts{held, slotList("nn/3=2, ", listedSlot{0, 3, 0}, own)},
			call:  giveUp, reply: replyDone,
			then: parts{freed, slotList("ny/3=1, ", listedSlot{0, 3, 0}).lasting(1)},
		},
		"the last release":              {given: parts{held, slotList("yn/3=1, ", own)}, call: giveUp, reply: replyDone, then: parts{freed, lacking("k", slotListKey)}},
		"a place whose key is lost":     {given: parts{all}, call: giveUp, reply: replyAbsent, then: parts{rest}},
		"another owner's place":         {given: parts{slotHeldBy(1, other, 700), all}, call: giveUp, reply: replyOthers},
		"a place that is not listed":    {given: parts{held, rest}, call: extend(700), reply: replyAbsent, then: parts{freed}},
		"the lock has become exclusive": {given: parts{held, all, heldByOther}, call: extend(700), reply: replyAbsent, then: parts{freed}},
		"a lock of another type":        {given: parts{held, listAt("k")}, call: giveUp, reply: replyAbsent, then: parts{freed}},
		"a lock that cannot be read":    {given: parts{held, all}, refused: noReading, call: giveUp, reply: permissionError},
	}.check(t)
}

func TestRenewSlots(t *testing.T) {
	const limit = 9
	renew := func(slots ...int) invocation {
		var keys []string
		var leases, places []any
		for _, slot := range slots {
			keys = append(keys, keyOfSlot(slot))
			leases, places = append(leases, mine, voteTTL+slot), append(places, slot, limit)
		}
		return invocation{lua.RenewSlots, append(keys, "k", slotListKey), append(leases, places...)}
	}
	held, listed, freed := slotHeldBy(0, mine, 700), slotList("n/9=1, ", listedSlot{0, limit, 700}), lacking(keyOfSlot(0))
	absent := []any{replyAbsent}
	promises{
		"renews each place, and shortens no lease": {
			given: parts{
				slotList("", listedSlot{1, limit, 0}, listedSlot{4, limit, 700}, listedSlot{0, limit, 7000}),
				slotHeldBy(0, mine, 8000), slotHeldBy(1, mine, 1), slotHeldBy(4, other, 300),
			},
			call: renew(0, 1, 4), reply: []any{replyLonger, replyDone, replyOthers},
			then: parts{
				slotList("nnyyn/9=3, ", listedSlot{4, limit, 700}, listedSlot{1, limit, voteTTL + 1}, listedSlot{0, limit, 8000}),
				slotHeldBy(1, mine, voteTTL+1),
			},
		},
		"a place whose key is lost": {given: parts{listed}, call: renew(0), reply: absent, then: parts{lacking("k", slotListKey)}},
		"a place that has ended": {
			given: parts{held, slotList("nn/9=2, ", listedSlot{0, limit, -1}, listedSlot{1, limit, 700})},
			call:  renew(0), reply: absent,
			then: parts{freed},
		},
		"the lock has become exclusive": {given: parts{held, listed, heldByOther}, call: renew(0), reply: absent, then: parts{freed}},
		"a lock of another type":        {given: parts{held, listAt("k")}, call: renew(0), reply: absent, then: parts{freed}},
		"a slot of another type":        {given: parts{listAt(keyOfSlot(0))}, call: renew(0), reply: []any{replyOthers}},
		"a lock that cannot be read":    {given: parts{held, listed}, refused: noReading, call: renew(0), reply: permissionError},
	}.check(t)
}
