package main

import (
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"sync"
)

// figure is what a row of the table shows.
type figure string

// figures are the results of one measurement.
type figures map[figure]float64

const (
	figRate           figure = "acquisitions a second"
	figCycleMean      figure = "acquire + release, mean, µs"
	figCycleP50       figure = "acquire + release p50, µs"
	figCycleP99       figure = "acquire + release p99, µs"
	figWaitP50        figure = "wait p50, ms"
	figWaitP99        figure = "wait p99, ms"
	figWaitMax        figure = "longest wait, ms"
	figGapP50         figure = "release to next holder p50, ms"
	figGapP99         figure = "release to next holder p99, ms"
	figSent           figure = "commands sent per acquisition"
	figGapMean        figure = "release to next holder, mean, ms"
	figServerCommands figure = "commands on a server per acquisition, those in scripts too"
	figScripted       figure = "commands in scripts per acquisition"
	figLeast          figure = "acquisitions of the least lucky worker"
	figMost           figure = "acquisitions of the most lucky worker"
	figMoved          figure = "went to another worker than before, %"
	figOutOfTurn      figure = "grants out of turn, %"
	figMallocs        figure = "allocations per acquisition"
	figCPU            figure = "CPU of the processes per acquisition, µs"
	figServerCPU      figure = "CPU of Redis per acquisition, µs"

	figServed   figure = "requests served, % of what is possible"
	figCanceled figure = "requests canceled during their work"

	figAtOnce     figure = "most holders at once"
	figNextLeader figure = "leader's end to the next one's work, ms"
	figAfterLease figure = "end of its lease to the next one's work, ms"

	figGoroutines figure = "goroutines left"
	figKeys       figure = "keys left"

	figLost           figure = "locks lost"
	figSentRate       figure = "commands sent a second"
	figScriptedRate   figure = "commands in scripts a second"
	figCommandRate    figure = "commands at the server a second"
	figHeap           figure = "heap per lock, bytes"
	figStack          figure = "stacks per lock, bytes"
	figHeldGoroutines figure = "goroutines"
	figCPUShare       figure = "CPU of the process, % of a core"
	figServerCPUShare figure = "CPU of Redis, % of a core"

	figToldFirst  figure = "told after the TTL, first, ms"
	figToldMedian figure = "told after the TTL, median, ms"
	figToldLast   figure = "told after the TTL, last, ms"
	figUntold     figure = "not told in time"

	figCycles     figure = "cycles"
	figAcquireP50 figure = "acquire p50, ms"
	figAcquireP99 figure = "acquire p99, ms"
	figReleaseP50 figure = "release p50, ms"
	figReleaseP99 figure = "release p99, ms"

	figCut      figure = "waits that the end cut off"
	figOverlaps figure = "overlapping holds"
	figFailures figure = "calls that failed"
	figStuck    figure = "calls not back in time"
)

var (
	costRows = []figure{
		figSent, figScripted, figMallocs, figCPU, figServerCPU, figGoroutines, figKeys,
	}
	ownRows    = append([]figure{figRate, figCycleP50, figCycleP99}, costRows...)
	sharedRows = append([]figure{
		figRate, figWaitP50, figWaitP99, figWaitMax, figGapP50, figGapP99, figLeast, figMost, figMoved, figOutOfTurn, figOverlaps,
	}, costRows...)
	groupRows     = append([]figure{figRate, figWaitP50, figWaitP99, figWaitMax, figAtOnce}, costRows...)
	serviceRows   = append([]figure{figWaitP50, figWaitP99, figWaitMax, figCut, figOverlaps}, costRows...)
	alternateRows = []figure{figCycleMean, figCycleP50, figCycleP99, figSent, figMallocs}
	loadRows      = []figure{figCommandRate, figCPUShare, figServerCPUShare}
	wakeRows      = []figure{figGapP50, figGapP99, figCut}
	heldRows      = []figure{
		figLost, figSentRate, figScriptedRate, figHeap, figStack, figHeldGoroutines, figCPUShare, figServerCPUShare,
	}
	silentRows   = []figure{figToldFirst, figToldMedian, figToldLast, figUntold}
	majorityRows = []figure{
		figAcquireP50, figAcquireP99, figReleaseP50, figReleaseP99, figFailures, figStuck,
		figKeys, figGoroutines,
	}
)

// table collects the results of all rounds.
type table struct {
	mu      sync.Mutex // for note
	columns []description
	blocks  []*block
	remarks []string
}

// block is the rows of one workload.
type block struct {
	workload

	results []map[string]figures // by round and subject
}

// values returns a subject's figure of each round; NaN where it was not measured.
func (b *block) values(subject string, f figure) (values []float64) {
	for _, round := range b.results {
		v, ok := round[subject][f]
		if !ok {
			v = math.NaN()
		}
		values = append(values, v)
	}
	return values
}

// add opens the block of w.
func (t *table) add(w workload) *block {
	for _, d := range w.subjects {
		if _, err := find(t.columns, d.name); err != nil {
			t.columns = append(t.columns, d)
		}
	}
	b := &block{workload: w}
	t.blocks = append(t.blocks, b)
	return b
}

// note keeps a result of the current round. It is safe for concurrent use.
func (t *table) note(b *block, subject string, f figures, remarks []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	b.results[len(b.results)-1][subject] = f
	for _, r := range remarks {
		r = fmt.Sprintf("%s, %s: %s", b.title, subject, r)
		if !slices.Contains(t.remarks, r) {
			t.remarks = append(t.remarks, r)
		}
	}
}

// markdown writes the table and what is to be known about it.
func (t *table) markdown(redis, load string) string {
	var out strings.Builder
	fmt.Fprintf(&out, "%d cores, load average before %s, %s, Redis %s. Medians of rounds (least–greatest), ",
		runtime.NumCPU(), load, runtime.Version(), redis)
	out.WriteString("in each of which all subjects took turns; a cell without a range is one round, or all agreed.\n\n")
	heads := []string{"Workload", "Figure"}
	for _, d := range t.columns {
		heads = append(heads, strings.TrimSpace(d.name+" "+d.version()))
	}
	row(&out, heads)
	row(&out, append([]string{"---", "---"}, slices.Repeat([]string{"---:"}, len(t.columns))...))
	for _, b := range t.blocks {
		title := b.title
		for _, f := range b.rows {
			cells := []string{title, string(f)}
			for _, d := range t.columns {
				cells = append(cells, cell(b.values(d.name, f)))
			}
			row(&out, cells)
			title = "" // in the first row only
		}
	}
	t.writeTargets(&out)
	out.WriteString("\n")
	for _, line := range t.remarks {
		fmt.Fprintf(&out, "- %s\n", line)
	}
	return out.String()
}

func row(out *strings.Builder, cells []string) {
	fmt.Fprintf(out, "| %s |\n", strings.Join(cells, " | "))
}
