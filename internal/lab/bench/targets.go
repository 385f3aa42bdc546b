package main

import (
	"maps"
	"math"
	"slices"
	"strings"
)

// target is a bound on a figure of holdfast, or on its ratio to the same figure of a peer.
type target struct {
	workload string
	figure   figure
	peer     string // "": the figure itself
	relation string
	bound    float64
}

const atMost, atLeast = "≤", "≥"

var targets = []target{
	{"one", figCycleMean, "bare go-redis", atMost, 1.1},
	{"one", figMallocs, "", atMost, 23},
	{"hook", figCycleMean, "bare go-redis", atMost, 1.1},
	{"many", figRate, "bare go-redis", atLeast, 2.1},
	{"many", figRate, "bare rueidis", atLeast, 1},
	{"distant", figRate, "bare go-redis", atLeast, 1},
	{"rivals", figRate, "bare go-redis", atLeast, 0.8},
	{"rivals", figServerCPU, "bare go-redis", atMost, 1.5},
	// Not 0: a wait is timed from before the call, and others may pass a request on its way to the queue.
	{"rivals", figOutOfTurn, "", atMost, 2},
	{"wake", figGapP50, "rueidislock", atMost, 0.8},
	{"heap", figHeap, "", atMost, 450},
	{"waiters", figCPUShare, "", atMost, 3},
	{"waiters", figServerCPUShare, "", atMost, 3},
	{"limit", figRate, "bare go-redis", atLeast, 1},
	{"limit", figRate, "rueidislock", atLeast, 1},
	{"limit", figServerCPU, "bare go-redis", atMost, 1.3},
	{"readers", figRate, "bare go-redis", atLeast, 1},
	{"readers", figServerCPU, "bare go-redis", atMost, 1.3},
	{"leader-dies", figAfterLease, "", atMost, 1000},
	{"leader-followers", figSentRate, "", atMost, 40},
	{"leader-followers", figNextLeader, "", atMost, 20},
	{"majority-healthy", figAcquireP50, "redsync fail-fast", atMost, 1},
	{"majority-far", figAcquireP50, "redsync fail-fast", atMost, 1},
	{"majority-far", figKeys, "", atMost, 0},
	{"majority-hanging", figAcquireP50, "redsync fail-fast", atMost, 1},
	{"majority-hanging", figKeys, "", atMost, 0},
	{"majority-killed", figAcquireP50, "redsync fail-fast", atMost, 1},
	{"majority-killed", figKeys, "", atMost, 0},
	{"sentinel-one", figCycleMean, "bare go-redis", atMost, 1.1},
	{"sentinel-one", figCycleMean, "redislock", atMost, 1},
	{"sentinel-many", figRate, "bare go-redis", atLeast, 2},
	{"sentinel-many", figRate, "redislock", atLeast, 2},
	{"sentinel-many", figRate, "bare rueidis", atLeast, 1},
	{"cluster-one", figCycleMean, "bare go-redis", atMost, 1.1},
	{"cluster-one", figCycleMean, "redislock", atMost, 1},
	{"cluster-many", figRate, "bare go-redis", atLeast, 2},
	{"cluster-many", figRate, "redislock", atLeast, 2},
	{"cluster-many", figRate, "bare rueidis", atLeast, 1},
}

// rueidisTargets are those of holdfast on that client.
var rueidisTargets = []target{
	{"one", figCycleMean, "bare rueidis", atMost, 1.2},
	{"one", figCycleMean, "rueidislock", atMost, 1},
	{"many", figRate, "bare rueidis", atLeast, 0.85},
	{"many", figRate, "rueidislock", atLeast, 1},
}

// targetsOf has the targets of each subject.
var targetsOf = map[string][]target{
	"holdfast":    slices.Concat(targets, handlerTargets, handOverTargets, busyTargets(1.5), rushTargets(), saleTargets()),
	onlyShortWait: saleTargets(), onlyLongWait: unlimitedRushTargets(), onRueidis: rueidisTargets, withTokens: busyTargets(2.5),
}

// targeted reports whether a target needs this subject in this workload.
func targeted(workload, subject string) bool {
	for own, targets := range targetsOf {
		if slices.ContainsFunc(targets, func(t target) bool { return t.workload == workload && (subject == own || subject == t.peer) }) {
			return true
		}
	}
	return false
}

// judge returns the value of each round, and whether their median meets the target. A ratio is
// taken within a round, so that a change in the machine's load cancels out.
func (t target) judge(b *block, subject string) (values []float64, verdict string) {
	values = b.values(subject, t.figure)
	if t.peer != "" {
		for i, theirs := range b.values(t.peer, t.figure) {
			values[i] /= theirs
		}
	}
	values = slices.DeleteFunc(values, func(v float64) bool { return math.IsNaN(v) || math.IsInf(v, 0) })
	switch m := median(values); {
	case len(values) == 0:
		return nil, "not measured"
	case t.relation == atMost && m <= t.bound, t.relation == atLeast && m >= t.bound:
		return values, "met"
	}
	return values, "missed"
}

// writeTargets writes a table of the targets of the workloads that have run.
func (t *table) writeTargets(out *strings.Builder) {
	head := "\n| Workload | Subject | Figure | Divided by that of | Measured | Target | |\n| --- | --- | --- | --- | ---: | ---: | --- |\n"
	for _, b := range t.blocks {
		for _, subject := range slices.Sorted(maps.Keys(targetsOf)) {
			for _, target := range targetsOf[subject] {
				if target.workload != b.id {
					continue
				}
				out.WriteString(head)
				head = ""
				values, verdict := target.judge(b, subject)
				row(out, []string{b.title, subject, string(target.figure), target.peer, cell(values), target.relation + " " + number(target.bound), verdict})
			}
		}
	}
}
