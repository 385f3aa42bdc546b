package dashboard

import (
	"cmp"
	"time"

	"github.com/holdfast-go/holdfast"
)

// clockTolerance is how far a holder's clock may contradict the readings before it is disbelieved.
const clockTolerance = time.Second

// history is what earlier readings have shown of the current holds. It bounds their ages by this process's
// clock: a holder's own may be wrong, and older versions record no time at all.
type history struct {
	now          time.Time // of the latest reading
	holds        map[holdKey]sighting
	lastComplete time.Time // when the latest reading began that has listed all locks
}

type holdKey struct{ key, owner string }

type sighting struct {
	absent     time.Time // the hold began after this; zero if not known
	firstSeen  time.Time
	longestTTL time.Duration // the store has only what is left of a lease, so this stands for its length
}

// record notes the holds of a reading, and forgets all others.
func (h *history) record(found *reading, now time.Time) {
	holds := make(map[holdKey]sighting)
	for key, info := range found.locks {
		for _, holder := range info.Holders {
			hold := holdKey{key, holder.Owner}
			seen, ok := h.holds[hold]
			if !ok {
				seen = sighting{absent: h.lastComplete, firstSeen: now}
			}
			seen.longestTTL = max(seen.longestTTL, holder.TTL)
			holds[hold] = seen
		}
	}
	h.now, h.holds = now, holds
	if found.complete() {
		h.lastComplete = found.started
	}
}

// age is for how long a lock has been held.
type age struct {
	Value millis `json:"value"`
	Bound bound  `json:"bound,omitempty"`
}

// bound says that an age is not exact.
type bound string

const (
	atLeast bound = "atLeast"
	atMost  bound = "atMost"
)

// age returns the age of a hold in the latest reading.
func (h *history) age(key string, holder holdfast.HolderInfo) age {
	seen := h.holds[holdKey{key, holder.Owner}]
	claimed := cmp.Or(holder.Since, holder.Requested)
	switch {
	case claimed.IsZero() || claimed.After(seen.firstSeen.Add(clockTolerance)):
		return age{toMillis(h.now.Sub(seen.firstSeen)), atLeast}
	case claimed.Before(seen.absent.Add(-clockTolerance)):
		return age{toMillis(h.now.Sub(seen.absent)), atMost}
	case holder.Since.IsZero(): // the time of the request includes the wait
		return age{toMillis(h.now.Sub(claimed)), atMost}
	}
	return age{Value: toMillis(h.now.Sub(claimed))}
}

// lease returns the longest TTL that was seen of a hold.
func (h *history) lease(key string, holder holdfast.HolderInfo) time.Duration {
	return h.holds[holdKey{key, holder.Owner}].longestTTL
}
