//go:build unix

package drill

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

// headings are those of the table. What they mean is in legend.
var headings = []string{
	"what happens", "locks on", "trials", "lost", "two believed", "two wrote", "with tokens", "refused", "heard after", "ahead by", "next after",
}

const legend = `Half of the trials of each row are with fencing, half without. Controls lack something, and must show violations.
lost:         trials in which the first holder lost its lock by what happened
two believed: trials in which two processes believed to hold the lock at the same moment
two wrote:    trials without fencing in which one wrote after a newer holder had come; with tokens: the same with fencing
refused:      stale writes that fencing tokens have kept out
heard after:  seconds from the fault until the holder heard of its loss (median / most); – where none lost its lock
ahead by:     seconds from then until another had the lock, at least; – where the holder itself was stopped
next after:   seconds from the fault until another had the lock (median / most)`

// cells are a row's.
func (r row) cells() []string {
	ahead := "–"
	if r.Ahead != nil {
		ahead = r.Ahead.String()
	}
	happens := r.Happens
	if r.Control {
		happens = "control: " + happens
	}
	return []string{
		happens, r.Setup, strconv.Itoa(r.Trials), strconv.Itoa(r.Heard.Trials), strconv.Itoa(r.Believed), strconv.Itoa(r.Wrote), strconv.Itoa(r.Accepted),
		strconv.Itoa(r.Refused), r.Heard.String(), ahead, r.Again.String(),
	}
}

// printTable prints the table for a terminal.
func (d *drill) printTable(rows []row) {
	w := tabwriter.NewWriter(d.out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.Join(headings, "\t"))
	last := ""
	for _, r := range rows {
		cells := r.cells()
		if cells[0] == last {
			cells[0] = ""
		} else {
			last = cells[0]
		}
		fmt.Fprintln(w, strings.Join(cells, "\t"))
	}
	_ = w.Flush() // a terminal that is gone
	fmt.Fprintf(d.out, "\n%s\n\n", legend)
}

// markdownOf returns the same as Markdown, after a shorter table.
func (d *drill) markdownOf(rows []row, summary string) []byte {
	var b strings.Builder
	fmt.Fprintf(&b, "%s\n\n", summary)
	fmt.Fprintf(&b, "TTL %v, partitions of %v, seed %d.\n\n", d.ttl, d.partition, d.seed)
	fmt.Fprintf(&b, "%s\n%s\n", inShort, shortTable(rows))
	fmt.Fprintf(&b, "| %s |\n|---|---|%s\n", strings.Join(headings, " | "), strings.Repeat("--:|", len(headings)-2))
	for _, r := range rows {
		fmt.Fprintf(&b, "| %s |\n", strings.Join(r.cells(), " | "))
	}
	fmt.Fprintf(&b, "\n```\n%s\n```\n", legend)
	return []byte(b.String())
}

const inShort = `Of all trials, in how many two processes believed to hold the lock at the same moment; and of those
without fencing, in how many an old holder wrote after a new one had come:
`

// shortTable has a line for each fault, and a column for each set-up.
func shortTable(rows []row) string {
	var b strings.Builder
	setups := setups()
	fmt.Fprintf(&b, "| what happens | %s |\n|---|%s\n", strings.Join(setups, " | "), strings.Repeat("--:|", len(setups)))
	for i := range faults {
		f := &faults[i]
		cells := make([]string, len(setups))
		for j, setup := range setups {
			cells[j] = "–"
			for _, r := range rows {
				if r.Fault == f.name && r.Setup == setup {
					cells[j] = percent(r.Believed, r.Trials) + ", " + percent(r.Wrote, r.Trials-r.Fenced)
				}
			}
		}
		if f.control == complete && strings.Join(cells, "") != strings.Repeat("–", len(setups)) {
			fmt.Fprintf(&b, "| %s | %s |\n", f.text, strings.Join(cells, " | "))
		}
	}
	return b.String()
}

// percent writes a share. What has happened is never 0 %, and what has not always happened never 100 %.
func percent(n, of int) string {
	switch share := 100 * float64(n) / float64(max(of, 1)); {
	case n == 0:
		return "0"
	case share < 1:
		return "<1 %"
	case n < of && share > 99:
		return ">99 %"
	default:
		return fmt.Sprintf("%.0f %%", share)
	}
}

// jsonOf returns the same as JSON.
func (d *drill) jsonOf(rows []row, broken []string) ([]byte, error) {
	trials := slices.DeleteFunc(slices.Clone(d.outcomes), func(o outcome) bool { return len(o.Broken) == 0 })
	return json.MarshalIndent(struct {
		Scale     string   `json:"scale"`
		Seed      uint64   `json:"seed"`
		TTL       seconds  `json:"ttl"`
		Partition seconds  `json:"partition"`
		Broken    []string `json:"broken"` // promises that were not kept, and what went wrong with the drill itself
		Notes     []string `json:"notes"`
		Rows      []row    `json:"rows"`

		Trials []outcome `json:"trials,omitempty"` // those in which something was broken
	}{d.scale.name, d.seed, seconds(d.ttl.Seconds()), seconds(d.partition.Seconds()), broken, d.notes(), rows, trials}, "", "  ")
}
