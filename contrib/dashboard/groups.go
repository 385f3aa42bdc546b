package dashboard

import (
	"cmp"
	"slices"
)

// group is the locks of one holder that have the same problem. Locks with waiters are apart from those without, so that
// one that stops others does not drown among thousands.
type group struct {
	Problem  problem `json:"problem"`
	Count    int     `json:"count"`
	Waiters  int     `json:"waiters"`
	Examples []lock  `json:"examples"` // those with the most waiters, and then the oldest
}

// groupsOf groups the locks that have a problem other than a deadlock. Groups with more waiters come first.
func groupsOf(locks []lock) (groups []group) {
	type groupKey struct {
		problem problem
		holder  string
		awaited bool
	}
	index := make(map[groupKey]int)
	for _, l := range byWaiters(locks) {
		if l.Problem == "" || l.Problem == inDeadlock {
			continue
		}
		key := groupKey{l.Problem, l.Holders[0].Name, l.WaiterCount > 0}
		i, ok := index[key]
		if !ok {
			i = len(groups)
			index[key] = i
			groups = append(groups, group{Problem: l.Problem})
		}
		g := &groups[i]
		g.Count, g.Waiters = g.Count+1, g.Waiters+l.WaiterCount
		if len(g.Examples) < maxExamples {
			g.Examples = append(g.Examples, l)
		}
	}
	slices.SortStableFunc(groups, func(a, b group) int { return cmp.Compare(b.Waiters, a.Waiters) })
	return groups
}

// byWaiters returns a copy of locks in which those with more waiters come first.
func byWaiters(locks []lock) []lock {
	return slices.SortedStableFunc(slices.Values(locks), func(a, b lock) int { return cmp.Compare(b.WaiterCount, a.WaiterCount) })
}

// countProblems counts the problems of all locks and jobs, also of those that the page leaves out.
func countProblems(found *reading, locks []lock, jobs []job) map[problem]int {
	counts := make(map[problem]int)
	for _, l := range locks {
		counts[l.Problem]++
	}
	for _, j := range jobs {
		counts[j.Problem]++
	}
	delete(counts, "")
	counts[inDeadlock] = len(found.deadlocks.value)
	return counts
}
