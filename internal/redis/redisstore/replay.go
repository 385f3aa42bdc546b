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
	"github.com/holdfast-go/holdfast/internal/redis/link"
	"github.com/holdfast-go/holdfast/internal/redis/script"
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
	s.remember(tokenWrite(key, token, counterExpires), s.switches.Load())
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

// remember adds a write that the server has confirmed to the journal. switches is s.switches from before it was sent. If
// a new primary was found since, the journal may have been read already, so the write is repeated at once.
func (s *Store) remember(w write, switches uint32) {
	if s.watching.Load() > 0 {
		s.journal.add(w)
	}
	if s.switches.Load() != switches {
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
	parts := make(map[*link.Link][]T)
	for _, item := range items {
		var l *link.Link
		if !s.hasOnePrimary() {
			l, _ = s.router.LinkFor(s.ctx, key(item)) // those of no known server go together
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
		if writes = failed; len(writes) == 0 || !bound.Sleep(s.ctx, schedule.Backoff(n, restorePause, time.Second)) {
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
	write       int // its index
	value, next string
	until       clock.Instant // of next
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
			withdrawals = append(withdrawals, withdrawal{i, w.owner, w.owner + identity.KeptSuffix, clock.Instant(w.value)})
		case detached:
			withdrawals = append(withdrawals, withdrawal{i, w.owner, w.owner + identity.DetachedSuffix, clock.Instant(w.value)})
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
		s.runEach(ctx, s.urgent, sc, repeatable, runs)
		for j, i := range indexes {
			if errs[i] = cmp.Or(errs[i], runs[j].err); runs[j].reply == again {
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
	withQueue, now := true, clock.Now()
	var alone [][]int
	b := batch{
		to: s.urgent,
		args: func(items []int) (_ *script.Script, keys int, args []any) {
			for _, i := range items {
				key := writes[all[i].write].key
				args = append(args, key)
				if c, ok := s.companions(key); ok && withQueue {
					args = append(args, c.Queue, c.Waiters)
				}
			}
			keys = len(args)
			for _, i := range items {
				w := all[i]
				if w.until <= now {
					w.next = ""
				}
				args = append(args, writes[w.write].owner, w.value, w.next, max(clock.Millis(w.until.Sub(now)), 0))
			}
			return withdrawScript, keys, append(args, runID)
		},
		answer: func(i int, _ any, err error, _ bool) bool {
			if withQueue && isSplit(err) {
				alone = append(alone, []int{i})
			} else if err != nil {
				errs[all[i].write] = err
			}
			return false
		},
	}
	type together struct {
		slot      string
		queueless int
	}
	s.runBatch(ctx, b, groupBy(len(all), func(i int) together {
		if key := writes[all[i].write].key; keyspace.HasCompanions(key) {
			return together{slot: s.Client.Slot(key)}
		}
		return together{queueless: i + 1}
	}), false)
	withQueue = false
	s.runBatch(ctx, b, alone, false)
}
