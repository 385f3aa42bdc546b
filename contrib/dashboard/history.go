package dashboard

import (
	"cmp"
	"time"

	"github.com/holdfast-go/holdfast"
)

// clockTolerance is how far a holder's clock may contradict the readings before it is disbelieved.
const clockTolerance = time.Second

// history is what earlier readings have shown of the current holds. It bounds their ages by this process's
// clock: a holder's own may be wrong, and not every value has a time.
type history struct {
	now          time.Time // of the latest reading
	holds        map[holdKey]sighting
	began        time.Time       // when that began
	held         map[string]bool // the keys of those holds
	lastComplete time.Time       // when the latest reading began that has listed all locks; zero if one has missed some since
}

type holdKey struct{ key, owner string }

type sighting struct {
	absent     time.Time // the hold began after this; zero if not known
	firstSeen  time.Time
	longestTTL time.Duration // the store has only what is left of a lease, so this stands for its length
}

// record notes the holds of a reading, and forgets all others. Copies of h stay as they are.
func (h *history) record(found *reading, now time.Time) {
	holds, held := make(map[holdKey]sighting), make(map[string]bool)
	for key, info := range found.locks {
		held[key] = true
		for _, holder := range info.Holders {
			holds[holdKey{key, holder.Owner}] = h.sightingAt(now, key, holder)
		}
	}
	h.now, h.holds, h.began, h.held = now, holds, found.started, held
	switch {
	case found.exhaustive():
		h.lastComplete = found.started
	case !found.complete(): // a hold that it has missed will look new, although that reading may have had it
		h.lastComplete = time.Time{}
	}
}

// sightingAt returns what is known of a hold that is seen at now.
func (h *history) sightingAt(now time.Time, key string, holder holdfast.HolderInfo) sighting {
	seen, ok := h.holds[holdKey{key, holder.Owner}]
	if !ok {
		seen = sighting{absent: h.lastComplete, firstSeen: now}
		if h.held[key] { // by others
			seen.absent = h.began
		}
	}
	seen.longestTTL = max(seen.longestTTL, holder.TTL)
	return seen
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

// age returns the age of a hold at h.now.
func (h *history) age(key string, holder holdfast.HolderInfo) age {
	seen := h.sightingAt(h.now, key, holder)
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
	return h.sightingAt(h.now, key, holder).longestTTL
}
