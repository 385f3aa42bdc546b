package main

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	// clockTolerance is how far a holder's clock may be ahead before its lock's age counts as unknown.
	clockTolerance = time.Second

	// A listing takes at most 16 further round trips, however many locks it has.
	parallelInspections = 16
	maxInspections      = 256
)

// addHoldTimes fills in since when the listed locks are held, which only Inspect reports. A lock that is not
// inspected within limit, or has changed hands meanwhile, stays as it is.
func (s *server) addHoldTimes(ctx context.Context, infos []holdfast.LockInfo, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	locks := worthInspecting(infos)
	var wg sync.WaitGroup
	for first := range min(parallelInspections, len(locks)) {
		wg.Go(func() { // ends with ctx
			for n := first; n < len(locks) && ctx.Err() == nil; n += parallelInspections {
				inspected, err := s.locker.Inspect(ctx, locks[n].Key)
				if err == nil && inspected.Owner == locks[n].Owner {
					locks[n].Holders = inspected.Holders
				}
			}
		})
	}
	wg.Wait()
}

// worthInspecting returns the locks that look most stuck: those with waiters, and then the oldest.
func worthInspecting(infos []holdfast.LockInfo) (locks []*holdfast.LockInfo) {
	for n, info := range infos {
		if kindOf(info).Exclusive() { // List has the times of readers and places
			locks = append(locks, &infos[n])
		}
	}
	slices.SortFunc(locks, func(a, b *holdfast.LockInfo) int {
		return cmp.Or(cmp.Compare(len(b.Waiters), len(a.Waiters)), a.Requested.Compare(b.Requested))
	})
	return locks[:min(len(locks), maxInspections)]
}

// age is for how long a lock has been held. It is negative if the holder's clock is ahead.
type age struct {
	time.Duration
	exact bool // else it counts from the request, and so includes the wait
}

// ageOf returns the age of the oldest hold.
func ageOf(info holdfast.LockInfo, now time.Time) (oldest age, known bool) {
	for _, h := range info.Holders {
		start := cmp.Or(h.Since, h.Requested)
		if !start.IsZero() && (!known || now.Sub(start) > oldest.Duration) {
			oldest, known = age{now.Sub(start), !h.Since.IsZero()}, true
		}
	}
	if oldest.Duration > -clockTolerance {
		oldest.Duration = max(oldest.Duration, 0)
	}
	return oldest, known
}

// oldestAtWork returns the oldest holder that has not released a lock, or the oldest of all if they all have.
func oldestAtWork(holders []holdfast.HolderInfo) holdfast.HolderInfo {
	atWork := slices.DeleteFunc(slices.Clone(holders), func(h holdfast.HolderInfo) bool { return h.Kept })
	if len(atWork) > 0 {
		holders = atWork
	}
	return slices.MinFunc(holders, func(a, b holdfast.HolderInfo) int {
		return cmp.Or(a.Since, a.Requested).Compare(cmp.Or(b.Since, b.Requested))
	})
}

// holderAgeText is ageText for one holder.
func holderAgeText(h holdfast.HolderInfo, now time.Time) string {
	return ageText(holdfast.LockInfo{Holders: []holdfast.HolderInfo{h}}, now)
}

func ageText(info holdfast.LockInfo, now time.Time) string {
	switch age, known := ageOf(info, now); {
	case !known:
		return "-"
	case age.Duration < 0:
		return "?"
	case age.exact:
		return short(age.Duration)
	default:
		return "≤" + short(age.Duration)
	}
}
