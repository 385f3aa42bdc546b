package redlock

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/identity"
	"github.com/holdfast-go/holdfast/internal/quorum"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/lua"
	"github.com/holdfast-go/holdfast/store"
)

const (
	// peekKeys is how many keys one script reads.
	peekKeys = 200

	// scanPage is how many keys one SCAN looks at.
	scanPage = 1000

	// maxSlotList is more bytes than the list of a limit's places can have.
	maxSlotList = 1 << 24
)

var peekScript = script.New(lua.Peek)

// Inspect implements [store.Inspector]. A majority has no queue, and so there are no waiters.
func (s *quorumStore) Inspect(ctx context.Context, key string) (store.LockState, error) {
	holders, err := s.holdersAt(ctx, []string{key})
	if err != nil {
		return store.LockState{}, err
	}
	return s.stateOf(ctx, key, holders[0])
}

// List implements [store.Inspector]. It scans as many instances as it takes to meet every quorum.
func (s *quorumStore) List(ctx context.Context, prefix, pattern string, yield func(store.LockState) bool) error {
	var failure error
	listed := make(map[string]bool)
	missing := len(s.servers) - quorum.Needed(len(s.servers)) + 1
	for _, server := range s.servers {
		for cursor := uint64(0); ; {
			keys, next, err := server.scan(ctx, cursor, keyspace.QuoteGlob(prefix)+pattern)
			if err != nil {
				failure = err
				break
			}
			held, err := s.heldAmong(ctx, slices.DeleteFunc(keys, func(key string) bool { return listed[key] }))
			if err != nil {
				return err
			}
			for _, state := range held {
				listed[state.Key] = true
				if !yield(state) {
					return nil
				}
			}
			cursor = next
			if cursor == 0 {
				missing--
				break
			}
		}
		if missing == 0 {
			return nil
		}
	}
	return failure
}

// Break implements [store.Breaker]. Holders in other processes find out at their next renewal.
func (s *quorumStore) Break(ctx context.Context, l store.Lease) error {
	if !identity.IsOwner(l.Owner) || identity.IsGroup(l.Owner) {
		l.Kind = store.Kind{} // the value names no slot
	}
	l.TTL = s.longest // for so long the release is retried on instances that are down
	err := s.find(l).release(0, byAllReachable).result(ctx, "break")
	s.broken(l.Owner)
	return err
}

// heldAmong returns those of keys that are locks of a Locker, and held.
func (s *quorumStore) heldAmong(ctx context.Context, keys []string) (held []store.LockState, err error) {
	holders, err := s.holdersAt(ctx, keys)
	if err != nil {
		return nil, err
	}
	for i, h := range holders {
		if !identity.IsOwner(h.Owner) || isSlot(keys[i], h.Owner) {
			continue
		}
		state, err := s.stateOf(ctx, keys[i], h)
		if err != nil {
			return nil, err
		}
		if len(state.Holders) > 0 {
			held = append(held, state)
		}
	}
	return held, nil
}

// stateOf returns the state of a lock whose key has the value of whole.
func (s *quorumStore) stateOf(ctx context.Context, key string, whole store.Holder) (state store.LockState, err error) {
	state.Key = key
	switch {
	case identity.IsGroup(whole.Owner) && keyspace.HasCompanions(key):
		state.Holders, err = s.placesOf(ctx, key)
	case whole.Owner != "":
		state.Holders = []store.Holder{whole}
	}
	for _, h := range state.Holders {
		state.Token = max(state.Token, h.Token)
	}
	return state, err
}

// placesOf returns the holders of a key with a limit, the one whose lease ends first before the others.
func (s *quorumStore) placesOf(ctx context.Context, key string) ([]store.Holder, error) {
	companions, _ := keyspace.CompanionsOf(key)
	lists, _, err := s.peek(ctx, []string{companions.Named("slots")}, maxSlotList)
	if err != nil {
		return nil, err
	}
	limits := make(map[int]int) // by slot
	for _, list := range lists[0] {
		for entry := range strings.FieldsSeq(list.Owner) { // see slots.lua
			var slot, limit int
			if _, err := fmt.Sscanf(entry, "%d:%d:", &slot, &limit); err == nil {
				limits[slot] = limit
			}
		}
	}
	slots := slices.Sorted(maps.Keys(limits))
	keys := make([]string, len(slots))
	for i, slot := range slots {
		keys[i] = companions.Named("slot:" + strconv.Itoa(slot))
	}
	holders, err := s.holdersAt(ctx, keys)
	for i := range holders {
		holders[i].Kind, holders[i].Slots = store.Kind{Limit: limits[slots[i]], Places: 1}, []int{slots[i]}
	}
	holders = slices.DeleteFunc(holders, func(h store.Holder) bool { return h.Owner == "" })
	slices.SortStableFunc(holders, func(a, b store.Holder) int { return cmp.Compare(a.TTL, b.TTL) })
	return holders, err
}

// holdersAt returns for each key the value that a quorum has, or the zero Holder. Instances that do not reply count
// as having it: a lock that may be held must not look free.
func (s *quorumStore) holdersAt(ctx context.Context, keys []string) (holders []store.Holder, err error) {
	for some := range slices.Chunk(keys, peekKeys) {
		values, silent, err := s.peek(ctx, some, identity.MaxOwner)
		if err != nil {
			return nil, err
		}
		for _, seen := range values {
			holders = append(holders, agreed(seen, quorum.Needed(len(s.nodes))-silent))
		}
	}
	return holders, nil
}

// agreed returns the most frequent value among seen, if at least needed have it, with the TTL that so many reach.
func agreed(seen []store.Holder, needed int) store.Holder {
	ttls := make(map[string][]time.Duration)
	var best string
	for _, h := range seen {
		ttls[h.Owner] = append(ttls[h.Owner], h.TTL)
		if len(ttls[h.Owner]) > len(ttls[best]) {
			best = h.Owner
		}
	}
	left := ttls[best]
	if len(left) < needed {
		return store.Holder{}
	}
	slices.Sort(left)
	h := store.Holder{Owner: best, TTL: left[len(left)-needed]}
	if identity.IsOwner(best) {
		h.Token = fencing.Token(tokenOf(strings.TrimSuffix(best, identity.KeptSuffix)))
	}
	return h
}

// peek reads keys on all instances, up to lastByte. It returns for each key the values that were found, with their
// TTLs, and how many instances have not replied. Those are fewer than a quorum.
func (s *quorumStore) peek(ctx context.Context, keys []string, lastByte int) (values [][]store.Holder, silent int, err error) {
	q := query{script: peekScript, args: []any{lastByte}}
	for _, key := range keys {
		q.keys = append(q.keys, key)
	}
	b, err := s.poll(ctx, "inspect", q, func(b *ballot) bool { return b.count.Complete() || (b.count.Won() && byAllReachable(b)) })
	if err != nil {
		return nil, 0, err
	}
	values = make([][]store.Holder, len(keys))
	for _, a := range b.answers {
		if a.vote != quorum.Yes {
			silent++
			continue
		}
		for i := range keys {
			if value := script.Field[string](a.from.list, 2*i); value != "" {
				values[i] = append(values[i], store.Holder{Owner: value, TTL: script.Left(script.Field[int64](a.from.list, 2*i+1))})
			}
		}
	}
	return values, silent, nil
}
