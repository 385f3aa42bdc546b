package lua_test

import (
	"cmp"
	"fmt"
	"maps"
	"testing"

	"github.com/holdfast-go/holdfast/lua"
)

const (
	recordKey = "holdfast:primary"

	hourMs    = 3600 * 1000
	recordTTL = 20 * dayMs
	graceMs   = 3000

	// The ID of a primary is its run_id, a space, and its replication ID if it was promoted.
	ownID, formerID, unseenID = ownRunID + " ", "former-run ", "unseen-run "
	ownSince, formerSince     = clockMs - 1000, 5000

	// A lock may be put back until one of these times.
	inGrace, afterGrace = clockMs + 1, clockMs

	replyOtherServer = 3
)

// A record is the hash of a primary. Its values are numbers or strings.
type record map[string]any

var (
	// formerRecord came from the former primary. This one writes newRecord in its place, or did write ownRecord 1 s ago.
	// Without a former record it writes firstRecord.
	formerRecord = record{"id": formerID, "since": formerSince, "began": formerSince, "ends": 8000, "previous": "oldest-run ", "previous-since": 40, "kept": 7, "lost": 8}
	firstRecord  = record{"id": ownID, "since": clockMs, "began": clockMs, "ends": clockMs, "previous": "", "previous-since": 0, "kept": 0, "lost": 0}
	newRecord    = firstRecord.with(record{"ends": clockMs + graceMs, "previous": formerID, "previous-since": formerSince})
	ownRecord    = newRecord.with(record{"since": ownSince, "began": ownSince, "ends": ownSince + graceMs})
)

func (r record) with(changes record) record {
	r = maps.Clone(r)
	maps.Copy(r, changes)
	return r
}

func (r record) fresh() parts { return r.lasting(recordTTL) }

func (r record) lasting(ttl int) parts {
	texts := fields{}
	for name, value := range r {
		texts[name] = fmt.Sprint(value)
	}
	return parts{hashAt(recordKey, texts, ttl)}
}

// An outlook is what a caller of primary.lua learns beyond the primary's ID and times.
type outlook struct{ graceLeft, mayRestore, stamp, fleet int }

func (r record) tells(o outlook) []any {
	return []any{r["id"], r["since"], r["ends"], o.graceLeft, o.mayRestore, o.stamp, o.fleet}
}

// A visitor is a caller of primary.lua. The zero value has seen no primary before.
type visitor struct {
	runID, promotion                     string
	saw                                  string
	sawSince, kept, lost                 int
	node, replication, formerReplication string
	knowsOfChange, onlyReads, doubts     bool
}

var (
	firstVisit     = visitor{}.call()
	followingVisit = visitor{knowsOfChange: true, saw: formerID, sawSince: formerSince}.call()
)

func (v visitor) call() invocation {
	return invocation{lua.Primary, []string{recordKey}, []any{
		cmp.Or(v.runID, ownRunID), v.promotion, graceMs, v.knowsOfChange, v.saw, v.sawSince, recordTTL, v.kept, v.lost,
		v.node, v.replication, v.formerReplication, v.onlyReads, v.doubts,
	}}
}

// recording promises that a call leaves this record, and replies it.
func recording(given parts, call invocation, then record, o outlook) promise {
	return promise{given: given, call: call, reply: then.tells(o), then: then.fresh()}
}

var (
	noGrace, wholeGrace, restOfGrace = outlook{}, outlook{graceLeft: graceMs}, outlook{graceLeft: graceMs - 1000}
	wholeGraceToRestore              = outlook{graceLeft: graceMs, mayRestore: 1}
)

func TestPrimaryBeginsAGracePeriod(t *testing.T) {
	const idleTTL = recordTTL - hourMs - 1
	promoted := ownRecord.with(record{"id": ownID + "promotion"})
	promotedNow := newRecord.with(record{"id": promoted["id"], "previous": ownID, "previous-since": ownSince})
	promises{
		"if the record names another":       recording(formerRecord.fresh(), firstVisit, newRecord, wholeGrace),
		"if the caller knows of another":    recording(nil, followingVisit, newRecord, wholeGraceToRestore),
		"if the same server was promoted":   recording(ownRecord.fresh(), visitor{promotion: "promotion"}.call(), promotedNow, wholeGrace),
		"not on the first primary":          recording(nil, firstVisit, firstRecord, noGrace),
		"not twice":                         recording(ownRecord.lasting(idleTTL), firstVisit, ownRecord, restOfGrace),
		"not twice for one promotion":       recording(promoted.fresh(), visitor{promotion: "promotion"}.call(), promoted, restOfGrace),
		"not when a promotion is unknown":   recording(promoted.fresh(), firstVisit, promoted, restOfGrace),
		"not after over an hour of disuse":  recording(formerRecord.lasting(idleTTL), firstVisit, firstRecord, noGrace),
		"not after weeks of disuse":         recording(formerRecord.lasting(25*hourMs+1), firstVisit, firstRecord, noGrace),
		"after just an hour of disuse":      recording(formerRecord.lasting(idleTTL+1), firstVisit, newRecord, wholeGrace),
		"after disuse, if the caller knows": recording(formerRecord.lasting(idleTTL), visitor{knowsOfChange: true}.call(), newRecord, wholeGrace),
		"after a record stored for a day":   recording(formerRecord.lasting(25*hourMs), firstVisit, newRecord, wholeGrace),

		"not for one who only reads": {given: formerRecord.lasting(700), call: visitor{onlyReads: true}.call(), reply: []any{""}},
		"a reader creates no record": {call: visitor{onlyReads: true}.call(), reply: []any{""}},
		"not on another server":      {given: formerRecord.lasting(700), call: visitor{runID: "another"}.call(), reply: []any{}},
		"not on an unknown server":   {refused: forbidding("INFO"), call: firstVisit, reply: []any{}},
	}.check(t)
}

func TestPrimaryKeepsItsRecord(t *testing.T) {
	const ahead = clockMs + 9000
	over, begunAhead := ownRecord.with(record{"ends": clockMs - 1}), ownRecord.with(record{"began": clockMs + 1})
	ordered := newRecord.with(record{"since": ahead + 1, "previous-since": ahead})
	growing := over.with(record{"round": clockMs, "counted": 5, "fleet": 3})
	counting := growing.with(record{"counted": 1})
	old, stale := growing.with(record{"round": clockMs - 26000}), growing.with(record{"round": clockMs - 26001})
	promises{
		"after the grace period":                 recording(over.lasting(700), visitor{onlyReads: true}.call(), over, noGrace),
		"a clock that is set back ends the wait": recording(begunAhead.fresh(), firstVisit, begunAhead.with(record{"ends": 0}), noGrace),
		"it is later than the recorded primary":  recording(formerRecord.with(record{"since": ahead}).fresh(), firstVisit, ordered, wholeGrace),
		"it is later than the caller's primary": recording(nil,
			visitor{knowsOfChange: true, saw: formerID, sawSince: ahead}.call(), ordered, wholeGraceToRestore),
		"it adds up kept and lost locks": recording(over.with(record{"kept": 10, "lost": 20}).fresh(),
			visitor{kept: 3, lost: 4}.call(), over.with(record{"kept": 13, "lost": 24}), noGrace),
		"it keeps only the former primary's stamp": recording(formerRecord.with(record{"stamp:40": 9, "stamp:5000": 17}).fresh(),
			followingVisit, newRecord.with(record{"stamp:5000": 17}), outlook{graceLeft: graceMs, mayRestore: 1, stamp: 17}),
		"the fleet of this round":     recording(growing.fresh(), firstVisit, growing, outlook{fleet: 5}),
		"the fleet of two rounds ago": recording(old.fresh(), firstVisit, old, outlook{fleet: 5}),
		"no older fleet":              recording(stale.fresh(), firstVisit, stale, noGrace),
		"the fleet of the last round": recording(counting.fresh(), firstVisit, counting, outlook{fleet: 3}),
	}.check(t)
}

func TestPrimarySaysWhoMayRestore(t *testing.T) {
	restOfGraceToRestore := outlook{graceLeft: restOfGrace.graceLeft, mayRestore: 1}
	afterUnseen := func(since int) record { return ownRecord.with(record{"previous": unseenID, "previous-since": since}) }
	doubted := ownRecord.with(record{"doubt": ownSince, "previous-since": ownSince})
	formerDoubt := record{"doubt": formerSince}
	afterLoss := newRecord.with(record{"previous": "", "previous-since": clockMs})
	withInfo := func(section, line string, p promise) promise {
		p.info = fields{section: line}
		return p
	}
	promises{
		"a caller from the former primary":              recording(ownRecord.fresh(), followingVisit, ownRecord, restOfGraceToRestore),
		"not one that has missed a primary":             recording(afterUnseen(formerSince+1).fresh(), followingVisit, afterUnseen(formerSince+1), restOfGrace),
		"one from a primary that the record has missed": recording(afterUnseen(formerSince).fresh(), followingVisit, ownRecord, restOfGraceToRestore),
		"not one from this primary":                     recording(ownRecord.fresh(), visitor{saw: ownID, sawSince: ownSince}.call(), ownRecord, restOfGrace),

		"not one that doubts":                       recording(ownRecord.fresh(), visitor{doubts: true, saw: formerID, sawSince: formerSince}.call(), doubted, restOfGrace),
		"nobody after a doubt":                      recording(doubted.fresh(), followingVisit, doubted, restOfGrace),
		"nor after one that has cleared 'previous'": recording(doubted.with(record{"previous": ""}).fresh(), visitor{saw: formerID, sawSince: ownSince}.call(), doubted, restOfGrace),
		"a doubt ends with its primary":             recording(formerRecord.with(formerDoubt).fresh(), followingVisit, newRecord.with(formerDoubt), wholeGraceToRestore),

		"nobody if a record may have been flushed": withInfo("commandstats", "cmdstat_flushall:calls=1", recording(nil, followingVisit, afterLoss, wholeGrace)),
		"nobody if a record may have been evicted": withInfo("stats", "evicted_keys:10", recording(nil, followingVisit, afterLoss, wholeGrace)),
		"if nothing was evicted":                   withInfo("stats", "evicted_keys:0", recording(nil, followingVisit, newRecord, wholeGraceToRestore)),
		"if the record was not evicted": withInfo("stats", "evicted_keys:10",
			recording(formerRecord.fresh(), followingVisit, newRecord, wholeGraceToRestore)),
	}.check(t)
}

func TestPrimaryInACluster(t *testing.T) {
	writer := visitor{node: "this-node", replication: "new", formerReplication: "replaced"}
	reader := writer
	reader.onlyReads = true
	here, hereBefore := record{"node": "this-node", "replication": "new"}, record{"node": "this-node", "replication": "old"}
	replaced, elsewhere := record{"node": "other-node", "replication": "replaced"}, record{"node": "other-node", "replication": "unrelated"}
	promises{
		"a failover":                     recording(formerRecord.with(replaced).fresh(), writer.call(), newRecord.with(here), wholeGrace),
		"a restart":                      recording(formerRecord.with(hereBefore).fresh(), writer.call(), newRecord.with(here), wholeGrace),
		"a record that came with a slot": recording(formerRecord.with(elsewhere).fresh(), writer.call(), firstRecord.with(here), noGrace),
		"its data on a single server":    recording(formerRecord.with(elsewhere).fresh(), firstVisit, newRecord.with(elsewhere), wholeGrace),
		"a new replication ID":           recording(ownRecord.with(hereBefore).fresh(), writer.call(), ownRecord.with(here), restOfGrace),
		"a reader's ID may be stale":     recording(ownRecord.with(hereBefore).fresh(), reader.call(), ownRecord.with(hereBefore), restOfGrace),
		"a reader finds another node's":  recording(ownRecord.with(elsewhere).fresh(), reader.call(), firstRecord.with(here), noGrace),
	}.check(t)
}

func stampOn(runID string) invocation {
	return invocation{lua.Stamp, []string{recordKey}, []any{runID, ownSince}}
}

func TestStamp(t *testing.T) {
	stamp := stampOn(ownRunID)
	stamped := func(n int) parts { return ownRecord.with(record{fmt.Sprint("stamp:", ownSince): n}).lasting(700) }
	promises{
		"the first":      {given: ownRecord.lasting(700), call: stamp, reply: 1, then: stamped(1)},
		"the next":       {given: stamped(17), call: stamp, reply: 18, then: stamped(18)},
		"no record":      {call: stamp, reply: 0},
		"another record": {given: formerRecord.fresh(), call: stamp, reply: 0},
		"another server": {given: ownRecord.fresh(), call: stampOn("another"), reply: -1},
		"on a replica":   {refused: asReplica, call: stamp, reply: replicaError},
	}.check(t)
}

func countLocker(grace, lastRound int) invocation {
	return invocation{lua.Count, []string{recordKey}, []any{grace, lastRound}}
}

func TestCount(t *testing.T) {
	const (
		length, longest = 13000, 120000 // of a round
		running, next   = clockMs + 1, clockMs + length
	)
	counts := func(round, counted, fleet int) parts {
		return ownRecord.with(record{"round": round, "counted": counted, "fleet": fleet}).lasting(700)
	}
	count, uncounted := countLocker(graceMs, 0), ownRecord.lasting(700)
	promises{
		"the first Locker":               {given: uncounted, call: count, reply: []any{1, next, 0}, then: counts(next, 1, 0)},
		"one more":                       {given: counts(running, 5, 3), call: count, reply: []any{6, running, 0}, then: counts(running, 6, 3)},
		"once in a round":                {given: counts(running, 5, 3), call: countLocker(graceMs, running), reply: []any{5, running, 0}},
		"a new round keeps the last one": {given: counts(clockMs, 5, 9), call: countLocker(graceMs, clockMs), reply: []any{5, next, 0}, then: counts(next, 1, 5)},
		"a count lasts two rounds":       {given: counts(clockMs-2*length, 5, 9), call: count, reply: []any{5, next, 0}, then: counts(next, 1, 5)},
		"an older count is forgotten":    {given: counts(clockMs-2*length-1, 5, 9), call: count, reply: []any{1, next, 0}, then: counts(next, 1, 0)},
		"the clock was set far back":     {given: counts(clockMs+longest+1, 5, 9), call: count, reply: []any{1, next, 0}, then: counts(next, 1, 0)},
		"another Locker's long round": {
			given: counts(clockMs+longest, 5, 9),
			call:  count, reply: []any{9, clockMs + longest, 0},
			then: counts(clockMs+longest, 6, 9),
		},
		"rounds grow with the grace period": {
			given: uncounted,
			call:  countLocker(60000, 0), reply: []any{1, clockMs + 80000, 0},
			then: counts(clockMs+80000, 1, 0),
		},
		"tells the connections": {
			given: counts(running, 5, 3), info: fields{"clients": "connected_clients:42"},
			call: countLocker(graceMs, running), reply: []any{5, running, 42},
		},
		"needs no INFO":     {given: counts(running, 5, 3), refused: forbidding("INFO"), call: countLocker(graceMs, running), reply: []any{5, running, 0}},
		"creates no record": {call: count, reply: []any{}},
	}.check(t)
}

func restoreOn(runID string, until int) invocation {
	return invocation{lua.Restore, k, []any{runID, mine, lockTTL, until}}
}

func TestRestore(t *testing.T) {
	restore, late, restored := restoreOn(ownRunID, inGrace), restoreOn(ownRunID, afterGrace), []any{replyDone}
	promises{
		"puts a lock back":           {call: restore, reply: restored, then: parts{justTaken}},
		"not after the grace period": {call: late, reply: []any{replyAbsent}},
		"not on another server":      {call: restoreOn("another", inGrace), reply: []any{replyOtherServer}},
		"not over another owner's":   {given: parts{heldByOther}, call: restore, reply: []any{replyOthers}},
		"not over a user's list":     {given: parts{listAt("k")}, call: restore, reply: []any{replyOthers}},
		"lengthens at any time":      {given: parts{lockedBy(mine, 700)}, call: late, reply: restored, then: parts{justTaken}},
		"never shortens":             {given: parts{heldByMe}, call: restore, reply: restored},
		"on a replica":               {refused: asReplica, call: late, reply: replicaError},
		"each lock by itself": {
			given: parts{textAt("c", "o/c", 700)},
			call:  invocation{lua.Restore, []string{"a", "b", "c"}, []any{ownRunID, "o/a", 2000, afterGrace, "o/b", 3000, inGrace, "o/c", 4000, 0}},
			reply: []any{replyAbsent, replyDone, replyDone},
			then:  parts{textAt("b", "o/b", 3000), textAt("c", "o/c", 4000)},
		},
	}.check(t)
}

func restoreGroupOn(runID string, until int, members ...member) invocation {
	call := invocation{lua.RestoreGroup, keysWithoutQueue, []any{runID}}
	for _, m := range members {
		call = call.with(m.owner, m.left, until, fmt.Sprintf("%d %s %s", m.limit, m.token, m.slots))
	}
	return call
}

func TestRestoreGroup(t *testing.T) {
	restore := func(members ...member) invocation { return restoreGroupOn(ownRunID, inGrace, members...) }
	late := restoreGroupOn(ownRunID, afterGrace, iRead)
	restored, inTheWay, reading := []any{replyDone}, []any{replyOthers}, parts{readersOf(iRead)}
	myPermits, othersPermit := permitsOf(mine, 5, "1,3", 7000).withToken("8"), permitsOf(other, 5, "2", 9000)
	onePermit, threePermits := parts{groupOf("0 001 5:1", othersPermit)}, parts{groupOf("0 01110 5:3", myPermits, othersPermit)}
	promises{
		"a reader":                     {call: restore(iRead), reply: restored, then: reading},
		"permits with slots and token": {given: onePermit, call: restore(myPermits), reply: restored, then: threePermits},
		"several holders":              {call: restore(othersPermit, myPermits), reply: []any{replyDone, replyDone}, then: threePermits},
		"over the remains of a group":  {given: parts{readersOf(otherReads), noLock}, call: restore(iRead), reply: restored, then: reading},
		"a lost Share, at any time":    {given: parts{justTaken}, call: late, reply: restored, then: reading},
		"lengthens at any time":        {given: parts{readersOf(readLock(mine, 700))}, call: late, reply: restored, then: reading},
		"never shortens":               {given: reading, call: restore(readLock(mine, 1)), reply: restored},
		"kept permits, above the limit": {
			given: onePermit, call: restore(permitsOf(mine, 5, "+2", 7000)), reply: restored,
			then: parts{groupOf("0 0010011 5:3", permitsOf(mine, 5, "5,6", 7000), othersPermit)},
		},
		"the readers' token rises": {
			given: parts{readersOf(otherReads.withToken("9"))},
			call:  restore(iRead.withToken("10")), reply: restored,
			then: parts{groupOf("10  0:2", iRead.withToken("10"), otherReads.withToken("9"))},
		},
		"the readers' token never falls": {
			given: parts{readersOf(otherReads.withToken("10"))},
			call:  restore(iRead.withToken("9")), reply: restored,
			then: parts{groupOf("10  0:2", iRead.withToken("9"), otherReads.withToken("10"))},
		},

		"not after the grace period":  {call: late, reply: []any{replyAbsent}},
		"a question changes nothing":  {given: parts{readersOf(otherReads)}, call: restoreGroupOn(ownRunID, 0, readLock(mine, 1)), reply: inTheWay},
		"not beside a writer":         {given: parts{heldByOther}, call: restore(iRead), reply: inTheWay},
		"no reader beside permits":    {given: onePermit, call: restore(iRead), reply: inTheWay},
		"no permits beside a reader":  {given: parts{readersOf(otherReads)}, call: restore(myPermits), reply: inTheWay},
		"not in a slot that is taken": {given: threePermits, call: restore(permitsOf("third", 5, "0,2", 700)), reply: inTheWay},
		"not in a damaged group":      {given: parts{readersOf(otherReads), lacking(membersKey)}, call: restore(iRead), reply: inTheWay},
		"the first excludes the next": {call: restore(iRead, othersPermit), reply: []any{replyDone, replyOthers}, then: reading},
		"in steps":                    {given: parts{overgrownGroup}, call: restore(iRead), reply: replyAgain, then: parts{prunedGroup}},
		"on a replica":                {refused: asReplica, call: late, reply: replicaError},
		"no write on another server": {
			given: reading, refused: asReplica,
			call: restoreGroupOn("another", inGrace, iRead), reply: []any{replyOtherServer},
		},
	}.check(t)
}
