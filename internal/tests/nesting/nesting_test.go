// Package nesting checks what cancels work, and for how long keys are kept, in random trees of contexts, Gates and locks.
//
// Each seed draws a tree (tree_test.go), and plays it on virtual time (play_test.go). That records when each context was
// canceled and each key became free. The record is compared with a model that states the rules of the manual
// (cancel_test.go and keep_test.go). Times lie on a grid, so that many events race.
package nesting

import (
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
)

var (
	from  = flag.Uint64("from", 0, "the first seed")
	seeds = flag.Uint64("seeds", 300, "the number of trees")
)

func TestMain(m *testing.M) { leaktest.Main(m) }

func TestRandomTreesFollowTheModel(t *testing.T) {
	var seen coverage
	for seed := *from; seed < *from+*seeds; seed++ {
		w := newWorld(rand.New(rand.NewPCG(seed, 1)))
		synctest.Test(t, w.run)
		faults := w.check(&seen)
		require.Empty(t, faults, "seed %d:\n%s\n%v", seed, strings.Join(faults, "\n"), w)
	}
	t.Logf("%+v", seen)
	if *seeds >= 100 {
		require.Positive(t, min(slices.Min(seen.interrupted[:]), seen.holds), "the trees must reach each rule")
		require.Less(t, seen.skipped+seen.excused, seen.trees/10, "the model must judge nearly all trees")
	}
}

// coverage counts what the trees have shown.
type coverage struct {
	trees   int
	skipped int // The model cannot judge these trees, see world.unmodeled.
	excused int // These trees have shown a limit of the manual.

	interrupted [loss + 1]int // These works were interrupted, by reason.
	holds       int           // These keys had to be kept after their release.
}

// check compares the record of a tree with the model, and returns the differences.
func (w *world) check(seen *coverage) []string {
	seen.trees++
	if w.unmodeled.Load() {
		seen.skipped++
		return w.faults
	}
	faults, showsLimit := []string(nil), false
	for _, n := range w.nodes {
		if n.call == nil || n.began == never {
			continue
		}
		faults = append(faults, w.checkCancellation(n, seen)...)
		faults = append(faults, w.checkKeys(n, seen)...)
		showsLimit = showsLimit || n.showsKnownLimit()
	}
	if faults != nil && showsLimit {
		seen.excused++
		return w.faults
	}
	return append(faults, w.faults...)
}
