package dashboard

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
)

// listing is the locks that matter most among those that List has returned.
type listing struct {
	locks    map[string]holdfast.LockInfo // by key
	total    int                          // how many List has returned
	omitted  int                          // how many of them are not in locks
	listErr  error                        // why List has not returned all
	timedOut bool                         // listErr is due to scanTimeout

	holderWaits bool // some waiter holds a lock, as in each deadlock
}

// complete reports whether each lock that was held throughout the scan is in the listing.
func (l *listing) complete() bool { return l.listErr == nil && l.omitted == 0 }

// listLocks goes through all locks and keeps maxLocks of them.
func listLocks(locker *holdfast.Locker) listing {
	deadline := time.Now().Add(scanTimeout)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	l := listing{locks: make(map[string]holdfast.LockInfo)}
	for info, err := range locker.List(ctx, "*") {
		if err != nil {
			// A socket's deadline may pass just before ctx is canceled.
			l.listErr, l.timedOut = err, !time.Now().Before(deadline)
			break
		}
		l.locks[info.Key] = info
		l.holderWaits = l.holderWaits || slices.ContainsFunc(info.Waiters, holdsLocks)
		if len(l.locks) == 4*maxLocks {
			l.trim()
		}
	}
	l.trim()
	l.total = len(l.locks) + l.omitted
	return l
}

func holdsLocks(w holdfast.WaiterInfo) bool { return len(w.Holds) > 0 }

// trim drops all but maxLocks locks. It keeps those with the most waiters, and then the oldest.
func (l *listing) trim() {
	if len(l.locks) <= maxLocks {
		return
	}
	ranked := slices.SortedFunc(maps.Values(l.locks), func(a, b holdfast.LockInfo) int {
		return cmp.Or(
			cmp.Compare(len(b.Waiters), len(a.Waiters)),
			earliestRequest(a).Compare(earliestRequest(b)),
			cmp.Compare(a.Key, b.Key),
		)
	})
	for _, info := range ranked[maxLocks:] {
		delete(l.locks, info.Key)
		l.omitted++
	}
}

// earliestRequest returns when the oldest holder asked for a lock. It is zero if that is not known.
func earliestRequest(info holdfast.LockInfo) time.Time {
	earliest := info.Requested
	for _, h := range info.Holders {
		if h.Requested.Before(earliest) {
			earliest = h.Requested
		}
	}
	return earliest
}
