package redisstore

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/internal/schedule"
	"github.com/holdfast-go/holdfast/store"
	"github.com/holdfast-go/holdfast/store/clock"
)

// This file repeats a Locker's recent writes on a new primary.

const (
	batchSize = 500             // locks in one round trip
	callLimit = 2 * time.Second // for one round trip
)

// RememberToken implements [contract.Restorer].
func (s *Store) RememberToken(key string, token fencing.Token, counterExpires bool) {
	s.remember(tokenWrite(key, token, counterExpires), s.primaryChanges.Load())
}

func tokenWrite(key string, token fencing.Token, counterExpires bool) write {
	if counterExpires {
		return write{kind: drewExpiring, key: key, value: int64(token)}
	}
	return write{kind: drewToken, key: key, value: int64(token)}
}

func releaseWrite(l store.Lease) write {
	w := write{kind: released, key: l.Key, owner: l.Owner}
	if !l.Exclusive() {
		w.kind = left
	}
	if l.Keep > 0 {
		w.value = int64(clock.Early().Add(l.Keep))
	}
	return w
}

// remember adds a write that the server has confirmed to the journal. changes is s.primaryChanges from before it was sent. If
// a new primary was found since, the journal may have been read already, so the write is repeated at once.
func (s *Store) remember(w write, changes uint32) {
	if s.watching.Load() > 0 {
		s.journal.add(w)
	}
	if s.primaryChanges.Load() != changes {
		s.group.Start(func() { s.replay([]write{w}, unknownServer) }) // ends within journalTime
	}
}

// unknownServer is no server's run_id.
const unknownServer = "?"

// replay repeats writes for the new primary with a run_id, until they are confirmed, or for journalTime. After Close it does
// not retry.
func (s *Store) replay(writes []write, runID string) {
	eachServer(s, compact(writes), write.serverKey, func(part []write) { s.replayPart(part, runID) })
}

// serverKey returns a key that is on the server of the write.
func (w write) serverKey() string {
	if w.kind == recordedTick {
		return keyspace.Tick(w.key)
	}
	return w.key
}

// eachServer calls fn for the items of each server, side by side, so that one that hangs delays no other.
func eachServer[T any](s *Store, items []T, key func(T) string, fn func([]T)) {
	parts := make(map[wire.Link][]T)
	for _, item := range items {
		var l wire.Link
		if !s.hasOnePrimary() {
			l, _ = s.client.LinkFor(s.ctx, key(item)) // those of no known server go together
		}
		parts[l] = append(parts[l], item)
	}
	var wg sync.WaitGroup
	for _, part := range parts {
		wg.Go(func() { // ends with fn
			_ = refusal.Contain(func() error { fn(part); return nil }) // a hook of the client may panic
		})
	}
	wg.Wait()
}

func (s *Store) replayPart(writes []write, runID string) {
	end := clock.Now().Add(journalTime)
	for n := 1; ; n++ {
		var failed []write
		for batch := range slices.Chunk(writes, batchSize) {
			if clock.Now() >= end || (len(failed) > 0 && s.ctx.Err() != nil) {
				return
			}
			failed = append(failed, s.replayBatch(batch, runID)...)
		}
		writes = failed
		if len(writes) == 0 || !bound.Sleep(s.ctx, schedule.Backoff(n, restorePause, time.Second)) {
			return
		}
	}
}

// compact keeps of each key's tokens the greatest, and of its ticks the latest, unless that was forgotten.
func compact(writes []write) (compacted []write) {
	tokens, ticks := make(map[string]write), make(map[string]write)
	for _, w := range writes {
		switch w.kind {
		case drewToken, drewExpiring:
			if w.value > tokens[w.key].value {
				tokens[w.key] = w
			}
		case recordedTick:
			if last, ok := ticks[w.key]; !ok || w.value > last.value {
				ticks[w.key] = w
			}
		case forgotTick:
			if ticks[w.key].value >= w.value {
				delete(ticks, w.key)
			}
		default:
			compacted = append(compacted, w)
		}
	}
	return slices.AppendSeq(slices.AppendSeq(compacted, maps.Values(ticks)), maps.Values(tokens))
}

// withdrawal is the part of a write that withdraw.lua repeats.
type withdrawal struct {
	write int    // its index
	value string // to remove from the lock's key; "": the owner only leaves the queue
	next  string // takes its place, until then
	until clock.Instant
}

// replayBatch makes one attempt, and returns the writes that are worth another.
func (s *Store) replayBatch(writes []write, runID string) (failed []write) {
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	defer cancel()
	errs := make([]error, len(writes))
	var withdrawals []withdrawal
	others := make(map[*script.Script][]int)
	for i, w := range writes {
		switch w.kind {
		case left:
			others[leaveScript] = append(others[leaveScript], i)
			withdrawals = append(withdrawals, withdrawal{write: i})
		case released:
			withdrawals = append(withdrawals, withdrawal{write: i, value: w.owner, next: w.owner + identity.KeptSuffix, until: clock.Instant(w.value)})
		case detached:
			withdrawals = append(withdrawals, withdrawal{write: i, value: w.owner, next: w.owner + identity.DetachedSuffix, until: clock.Instant(w.value)})
		case attached:
			withdrawals = append(withdrawals, withdrawal{write: i, value: w.owner}, withdrawal{write: i, value: w.owner + identity.DetachedSuffix})
		case dequeued:
			withdrawals = append(withdrawals, withdrawal{write: i})
		case recordedTick:
			others[tickScript] = append(others[tickScript], i)
		case drewToken, drewExpiring:
			others[counterScript] = append(others[counterScript], i)
		}
	}
	s.withdraw(ctx, writes, withdrawals, runID, errs)
	for sc, indexes := range others {
		runs := make([]*invocation, len(indexes))
		for j, i := range indexes {
			runs[j] = s.invocationFor(writes[i])
		}
		s.runEach(ctx, s.ordinary, sc, repeatable, runs)
		for j, i := range indexes {
			errs[i] = cmp.Or(errs[i], runs[j].Err)
			if runs[j].Value == again {
				errs[i] = errUnfinished
			}
		}
	}
	for i, err := range errs {
		if err != nil && !refusal.IsFinal(err) {
			failed = append(failed, writes[i])
		}
	}
	return failed
}

// invocationFor returns the arguments for a write that needs a script of its own.
func (s *Store) invocationFor(w write) *invocation {
	switch w.kind {
	case left:
		keep := keepArg(store.Lease{Keep: clock.Instant(w.value).Sub(clock.Now())})
		return &invocation{keys: holderKeys, args: append(s.appendHolderKeys(nil, w.key), w.owner, "", keep)}
	case recordedTick:
		return &invocation{keys: 1, args: []any{keyspace.Tick(w.key), w.value, clock.Millis(w.keep)}}
	}
	fence, _ := keyspace.Companion(w.key, "fence") // a token was drawn from it
	return &invocation{keys: 1, args: []any{fence, w.value, w.kind == drewExpiring}}
}

// withdraw runs withdraw.lua, and notes failures in errs, by write. A lock that cannot be named together with its queue
// goes alone.
func (s *Store) withdraw(ctx context.Context, writes []write, all []withdrawal, runID string, errs []error) {
	var withQueue, alone []int
	for i, w := range all {
		if keyspace.HasCompanions(writes[w.write].key) {
			withQueue = append(withQueue, i)
		} else {
			alone = append(alone, i)
		}
	}
	run := func(indexes []int, groups [][]int, queues bool) {
		s.runBatch(ctx, batch{
			to: s.ordinary,
			args: func(items []int) (_ *script.Script, keys int, args []any) {
				var rest []any
				for _, item := range items {
					w := all[indexes[item]]
					args, rest = s.appendWithdrawalKeys(args, writes[w.write].key, queues), w.appendArgs(rest, writes[w.write].owner)
				}
				return withdrawScript, len(args), slices.Concat(args, rest, []any{runID})
			},
			answer: func(item int, _ any, err error, _ bool) bool {
				if queues && isSplit(err) {
					alone = append(alone, indexes[item])
				} else if err != nil {
					errs[all[indexes[item]].write] = err
				}
				return false
			},
		}, groups, false)
	}
	run(withQueue, groupBy(len(withQueue), func(i int) string { return s.traits.Kind.Slot(writes[all[withQueue[i]].write].key) }), true)
	run(alone, groupBy(len(alone), func(i int) int { return i }), false)
}

func (s *Store) appendWithdrawalKeys(args []any, key string, queue bool) []any {
	if !queue {
		return append(args, key)
	}
	c, _ := s.companions(key)
	return append(args, key, c.Queue, c.Waiters)
}

func (w withdrawal) appendArgs(args []any, owner string) []any {
	left := w.until.Sub(clock.Now())
	if left <= 0 {
		return append(args, owner, w.value, "", 0)
	}
	return append(args, owner, w.value, w.next, clock.Millis(left))
}
