package simulation

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/proof/simulation/judge"
)

var graces = flag.String("graces", "", "the grace periods that TestGraces compares, such as 0s,3s,30s")

// TestGraces prints the table of docs/benchmarks.md. It plays the seeds with the default TTL and a plain client once for
// each grace period, and counts all findings, whether or not the manual excuses them.
func TestGraces(t *testing.T) {
	if *graces == "" {
		t.Skip("it only measures, and needs -graces")
	}
	var periods []time.Duration
	for text := range strings.SplitSeq(*graces, ",") {
		period, err := time.ParseDuration(text)
		require.NoError(t, err)
		periods = append(periods, period)
	}
	m := mutation{
		concerns: func(h *history) bool { return h.fleet.TTL == 30*sec && !h.wrapped },
		// A history that ended during its grace period could show no second holder.
		minCalm: slices.Max(periods) + 2*sec,
		// The waiters of a rush cost time, and the grace period protects them no differently. Batch workers meet no fault.
		withoutBursts: true,
	}
	fmt.Println("| Grace period | Histories | with two holders | with a lost lock |\n|---|--:|--:|--:|")
	for _, period := range periods {
		m.options = []holdfast.Option{holdfast.WithGrace(period)}
		played, with := countHistories(t, m)
		fmt.Printf("| %v | %d | %d | %d |\n", period, played, with[judge.TwoHolders], with[judge.Lost])
	}
}

// countHistories returns how many of the seeds m concerns, and how many of those have each kind of finding.
func countHistories(t *testing.T, m mutation) (played int, with map[judge.Kind]int) {
	with = make(map[judge.Kind]int)
	for n := range *seeds {
		r := simulate(t, *from+n, m)
		if r.length == 0 {
			continue
		}
		played++
		kinds := make(map[judge.Kind]bool)
		for v := range r.verdicts {
			kinds[v.kind] = true
		}
		for kind := range kinds {
			with[kind]++
		}
	}
	return played, with
}
