package simulation

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/servers"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/world"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
)

// This file tests, on virtual time, that the excuses for a successor which the holder cannot see cover no more than the manual does.

// excuseRow changes the incident of [checkExcuse], and says whether the excuse must then apply.
type excuseRow struct {
	change  func(*incident, *judge.Hold)
	excused bool
}

// checkExcuse begins each row with a split of 20 s on Sentinel, and no successor. A lock is granted on the primary's side
// after 1 s, and the finding comes after 8 s.
func checkExcuse(t *testing.T, applies func(incident) bool, kind judge.Kind, detail string, rows map[string]excuseRow) {
	t.Helper()
	for name, row := range rows {
		var excused bool
		require.NoError(t, world.Play(t, 1, 0, func(w *world.World) {
			h := &history{chronicle: newChronicle(), judge: judge.New(w, nil), topology: sentinel}
			hold := &judge.Hold{Host: w.NewHost("p0"), From: w.Began.Add(sec), TTL: 30 * sec, Err: holdfast.ErrLost}
			h.split = &networkSplit{Span: world.FromNow(20 * sec), hosts: []*world.Host{hold.Host}}
			longBefore := w.Began.Add(-time.Hour)
			h.grants = []grant{{at: longBefore, reign: &reign{arrivals: map[*world.Host]time.Time{hold.Host: longBefore}}}}
			endTrouble := h.judge.Trouble()
			time.Sleep(time.Until(h.split.To))
			endTrouble()

			i := incident{history: h, Kind: kind, At: w.Began.Add(8 * sec), Holds: []*judge.Hold{hold}, Detail: detail}
			row.change(&i, hold)
			excused = applies(i)
		}))
		require.Equal(t, row.excused, excused, name)
	}
}

func unchanged(*incident, *judge.Hold) {}

func grantedLongBefore(i *incident, hold *judge.Hold) { hold.From = i.split.From.Add(-time.Minute) }

// startedAgo lets the holder reach the primary, and get its lock, some time before the split.
func startedAgo(d time.Duration) func(*incident, *judge.Hold) {
	return func(i *incident, hold *judge.Hold) {
		hold.From = i.split.From.Add(-d)
		i.grantOf(hold).reign.arrivals[hold.Host] = hold.From
	}
}

func onTheOtherSide(i *incident, _ *judge.Hold) { i.split.hosts = nil }

// withEmptySuccessor adds a successor that has inherited nothing, and then makes a change.
func withEmptySuccessor(change func(*incident, *judge.Hold)) func(*incident, *judge.Hold) {
	return func(i *incident, hold *judge.Hold) {
		empty := servers.Dataset{Keys: memredis.Keyspace{}}
		i.successors = []successor{{&reign{began: i.At.Add(-grace), inherited: empty}, hold}}
		change(i, hold)
	}
}

func TestExcuseOfAnIsolatedHolder(t *testing.T) {
	checkExcuse(t, incident.holderIsIsolated, judge.Lost, "the primary is isolated", map[string]excuseRow{
		"a new lock":                     {unchanged, true},
		"an old lock":                    {grantedLongBefore, false},
		"an old lock that may expire":    {func(i *incident, hold *judge.Hold) { grantedLongBefore(i, hold); hold.TTL = 10 * sec }, true},
		"the holder has just started":    {startedAgo(5 * sec), true},
		"it has started earlier":         {startedAgo(7 * sec), false},
		"the holder is not cut off":      {onTheOtherSide, false},
		"the loss has another reason":    {func(i *incident, _ *judge.Hold) { i.Detail = "the key is gone" }, false},
		"the split has ended long since": {func(i *incident, _ *judge.Hold) { i.At = i.split.To.Add(time.Minute) }, false},
	})
}

func TestExcuseOfAnIsolatedWriter(t *testing.T) {
	releasedLongBefore := func(i *incident, hold *judge.Hold) {
		grantedLongBefore(i, hold)
		hold.ReleasedAt = hold.From.Add(sec)
	}
	for _, kind := range []judge.Kind{judge.StaleToken, judge.TickRepeats, judge.MinHoldCut} {
		checkExcuse(t, incident.writerIsIsolated, kind, "", map[string]excuseRow{
			"it writes in the split":       {withEmptySuccessor(unchanged), true},
			"only its release comes in it": {withEmptySuccessor(grantedLongBefore), kind != judge.StaleToken},
			"it has finished before":       {withEmptySuccessor(releasedLongBefore), false},
			"it is not cut off":            {withEmptySuccessor(onTheOtherSide), false},
			"there is no successor":        {unchanged, false},
		})
	}
}

func TestExcuseOfAHolderThatReachesNoSentinel(t *testing.T) {
	checkExcuse(t, incident.noSentinelReplies, judge.Lost, "neither the primary nor the client's Sentinel replies", map[string]excuseRow{
		"a new lock":                  {unchanged, true},
		"an old lock":                 {grantedLongBefore, false},
		"nothing is in its way":       {func(i *incident, _ *judge.Hold) { i.split = nil }, false},
		"only the primary is down":    {func(i *incident, _ *judge.Hold) { i.outages, i.split = []world.Span{i.split.Span}, nil }, false},
		"the loss has another reason": {func(i *incident, _ *judge.Hold) { i.Detail = "the key is gone" }, false},
	})
}

func TestHolderBesideAFrozenSentinelMustGiveUp(t *testing.T) {
	crash := func(ago time.Duration) func(*incident, *judge.Hold) {
		return withEmptySuccessor(func(i *incident, _ *judge.Hold) {
			i.outages, i.frozenSentinels = []world.Span{world.Before(i.At, ago)}, []world.Span{world.Before(i.At, ago)}
			i.successors[0].grace = world.Before(i.At, grace)
		})
	}
	checkExcuse(t, incident.sentinelIsFrozen, judge.TwoHolders, "", map[string]excuseRow{
		"the failover is faster than the holder": {crash(giveUpTime - sec), true},
		"the holder has had the time":            {crash(giveUpTime + sec), false},
	})
}

func TestExcuseOfAReleaseThatIsCutOff(t *testing.T) {
	releasedElsewhere := func(change func(*incident, *judge.Hold)) func(*incident, *judge.Hold) {
		return func(i *incident, hold *judge.Hold) {
			i.Key, i.shards = "k", []*shard{new(shard)}
			i.moved = map[int]*shard{keyspace.Slot(i.Key): new(shard)}
			hold.To, hold.Err, i.released[hold.Lock.Owner()] = hold.From.Add(sec), nil, true
			change(i, hold)
		}
	}
	checkExcuse(t, incident.releaseIsCutOff, judge.Lost, "", map[string]excuseRow{
		"a false report":                {releasedElsewhere(unchanged), true},
		"the holder is not cut off":     {releasedElsewhere(onTheOtherSide), false},
		"the key is on its own side":    {releasedElsewhere(func(i *incident, _ *judge.Hold) { i.Key = splitKey }), false},
		"the release has not succeeded": {releasedElsewhere(func(i *incident, _ *judge.Hold) { clear(i.released) }), false},
		"the lock was lost before":      {releasedElsewhere(func(_ *incident, hold *judge.Hold) { hold.Err = holdfast.ErrLost }), false},
	})
}
