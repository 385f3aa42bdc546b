package dashboard

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/holdfast-go/holdfast"
)

// gap is something that the page does not show.
type gap struct {
	Text string `json:"text"`

	// Blind is set if the gap may hide a problem. The page then gives no all-clear.
	Blind bool `json:"blind,omitempty"`
}

func blind(format string, args ...any) gap {
	const maxLength = 300 // errors quote keys, which may be long
	text := []rune(fmt.Sprintf(format, args...))
	if len(text) > maxLength {
		text = slices.Concat(text[:maxLength/2], []rune("…"), text[len(text)-maxLength/2:])
	}
	return gap{Text: string(text), Blind: true}
}

func gapsOf(found *reading) []gap {
	return slices.Concat(lockGaps(found), deadlockGaps(found), leaderGaps(found), jobGaps(found), diagnosisGaps(found))
}

func lockGaps(found *reading) (gaps []gap) {
	switch {
	case unsupported(found.listErr):
		return []gap{blind("This store cannot list its locks, their holders or their waiters.")}
	case found.timedOut:
		gaps = append(gaps, blind("The scan was stopped after %v, before it had seen all keys, so locks may be missing. "+
			"A prefix makes it faster.", scanTimeout))
	case found.listErr != nil:
		gaps = append(gaps, blind("A part of the store could not be read, so locks may be missing: %v", found.listErr))
	}
	if found.omitted > 0 {
		gaps = append(gaps, blind("%d of %d locks are left out. The page keeps those with the most waiters, and then the oldest; "+
			"holdfast ls prints all.", found.omitted, found.total))
	}
	if found.afterOutage {
		gaps = append(gaps, blind("The store was unavailable less than %v ago. If it has restarted or failed over, it may have lost locks.", outageMemory))
	}
	if found.inspectErr != nil {
		gaps = append(gaps, blind("Some locks lack their labels, and perhaps their waiters: %v", found.inspectErr))
	}
	return gaps
}

// ageGaps reports the holds that may be long although they do not look so yet.
func ageGaps(locks []lock) []gap {
	unknown := 0
	for _, l := range locks {
		if l.Problem == "" && !l.mayBeOld() && l.Holders[0].Age.Bound == atLeast {
			unknown++
		}
	}
	if unknown == 0 {
		return nil
	}
	return []gap{blind("The age of %d of the locks is not known: their holders run an older version, or their clocks are ahead. "+
		"It counts from when this page first saw them.", unknown)}
}

func deadlockGaps(found *reading) []gap {
	switch d := found.deadlocks; {
	case unsupported(d.err):
		return []gap{blind("This store cannot show queues or deadlocks.")}
	case d.err != nil:
		return []gap{blind("The search for deadlocks has failed: %v", d.err)}
	case len(d.value) > maxDeadlocks:
		return []gap{blind("%d of %d deadlocks are left out; holdfast deadlocks prints all.", len(d.value)-maxDeadlocks, len(d.value))}
	}
	return nil
}

func leaderGaps(found *reading) []gap {
	for _, key := range slices.Sorted(maps.Keys(found.leaders)) {
		if err := found.leaders[key].err; err != nil && !errors.Is(err, holdfast.ErrNotHeld) {
			return []gap{blind("Some leaders could not be read: %v", err)}
		}
	}
	// The only store that marks leaders, one Redis, is also the only one that has a diagnosis.
	if unsupported(found.diagnosis.err) && len(found.leaders) == 0 {
		return []gap{{Text: "This store does not mark leaders. Name their keys with dashboard.WithLeaders, or holdfast serve --leader."}}
	}
	return nil
}

func jobGaps(found *reading) []gap {
	switch j := found.jobs; {
	case unsupported(j.err):
		return []gap{{Text: "This store cannot list jobs."}}
	case errors.Is(j.err, errPending):
		return []gap{{Text: "The search for jobs is still running."}}
	case j.err != nil:
		return []gap{blind("The jobs could not be read: %v", j.err)}
	case len(j.value) > maxJobs:
		return []gap{{Text: fmt.Sprintf("%d of %d jobs are left out; holdfast jobs prints all.", len(j.value)-maxJobs, len(j.value))}}
	}
	return nil
}

func diagnosisGaps(found *reading) []gap {
	switch err := found.diagnosis.err; {
	case unsupported(err):
		return []gap{{Text: "The page runs server checks only on one Redis. For a majority, run holdfast doctor."}}
	case errors.Is(err, errPending):
		return []gap{blind("The server checks are still running.")}
	case err != nil:
		return []gap{blind("The server checks have failed: %v", err)}
	}
	return nil
}
