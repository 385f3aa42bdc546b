//go:build linux

package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	runChild()
	_ = flag.Set("test.parallel", "4") // the flag exists; workloads wait more than they work
	leaktest.Main(m)
}

// smokeScale is as short as each part allows.
var smokeScale = scale{
	rounds: 1, longRounds: 1, together: true, tries: 1, cycles: time.Second, serving: 500 * time.Millisecond, processes: 3, wakeKeys: 4, wakeSlots: 1,
	heldLocks: 200, heapLocks: 1000, waiters: 50, heldTTL: 6 * time.Second, held: 2500 * time.Millisecond, waiting: 300 * time.Millisecond,
	silentTTL: time.Second, silentWait: 1200 * time.Millisecond, callLimit: 5 * time.Second,
	largeLimit: 16, followers: 5, leaderTTL: 3 * time.Second, following: 200 * time.Millisecond,

	// The key can serve a third of these requests. At the full rate, all subjects together need more than a busy machine has left.
	maxSaleRate: 40,
}

// checkNoFilesLeft fails t if temporary files are left at its end.
func checkNoFilesLeft(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	t.Cleanup(func() {
		files, err := os.ReadDir(dir)
		require.NoError(t, err)
		require.Empty(t, files)
	})
}

func benchOf(run string) *bench {
	return &bench{
		options:  options{scale: smokeScale, run: regexp.MustCompile(run), subjects: regexp.MustCompile("")},
		progress: io.Discard,
	}
}

func requireEnded(t *testing.T, b *bench) {
	t.Helper()
	require.NotEmpty(t, b.pids)
	for _, pid := range b.pids {
		_, err := os.Stat(filepath.Join("/proc", fmt.Sprint(pid)))
		require.ErrorIs(t, err, os.ErrNotExist, "process %d", pid)
	}
}

// Every workload of every subject, as short as can be: what the figures rest on.
func TestSmoke(t *testing.T) {
	if testing.Short() {
		t.Skip("it starts Sentinel and Cluster")
	}
	redistest.Need(t)
	checkNoFilesLeft(t)
	for _, w := range smokeScale.workloads() {
		if strings.HasPrefix(w.id, "busy-") && w.id != "busy-far-100" { // they differ only in numbers
			continue
		}
		if strings.HasSuffix(w.id, "-10x") || w.id == "rush-sale-800" { // A smaller rush runs the same code.
			continue
		}
		t.Run(w.id, func(t *testing.T) {
			t.Parallel()
			b, text := smoke(t, w)
			text, goals, _ := strings.Cut(text, "| Workload | Subject | Figure")
			require.Equal(t, targeted(w.id, "holdfast"), goals != "")
			// A peer that has finished nothing on a busy machine gives no ratio. checkSubject skips it too.
			idlePeer := slices.ContainsFunc(w.subjects, func(d description) bool {
				isPeer := !d.bare && d.name != "holdfast"
				return isPeer && showsNothing(b.table.blocks[0].results[0][d.name])
			})
			if len(b.table.remarks) == 0 && !idlePeer {
				require.NotContains(t, goals, "not measured")
			}
			requireTable(t, text, len(w.subjects), len(w.rows))
			require.Len(t, b.table.blocks, 1)
			block := b.table.blocks[0]
			require.NotEmpty(t, block.subjects)
			for _, d := range block.subjects {
				t.Run(d.name, func(t *testing.T) { checkSubject(t, b, block, d) })
			}
		})
	}
}

// smoke runs a workload: for longer, and with longer leases, if a busy machine has left our own subjects nothing to show.
func smoke(t *testing.T, w workload) (*bench, string) {
	for stretch := time.Duration(1); ; stretch *= 3 {
		b := benchOf("^" + w.id + "$")
		if w.measure == nil {
			b.scale.cycles /= 10
		}
		for _, d := range []*time.Duration{&b.scale.cycles, &b.scale.serving, &b.scale.silentTTL, &b.scale.silentWait, &b.scale.leaderTTL} {
			*d *= stretch
		}
		text, err := b.do(t.Context())
		require.NoError(t, err)
		requireEnded(t, b)
		t.Log(strings.Join(b.table.remarks, "\n"))
		if stretch == 9 || !slices.ContainsFunc(w.subjects, func(d description) bool {
			return (d.bare || d.name == "holdfast") && showsNothing(b.table.blocks[0].results[0][d.name])
		}) {
			return b, text
		}
	}
}

// showsNothing reports whether a run was over before its subject got to work.
func showsNothing(f figures) bool {
	is := func(name figure, v float64) bool { got, ok := f[name]; return ok && got == v }
	return f == nil || is(figRate, 0) || is(figCycles, 0) || is(figServed, 0) || math.IsNaN(f[figGapP50])
}

func checkSubject(t *testing.T, b *bench, block *block, d description) {
	own := d.bare || d.name == "holdfast"
	if !own && block.results[0][d.name] == nil {
		// A peer may hang, and that is no fault here; but the table must say so.
		require.Contains(t, strings.Join(b.table.remarks, "\n"), d.name)
		return
	}
	if !own && showsNothing(block.results[0][d.name]) {
		t.Skip("a peer's own timeouts have let it finish nothing on this busy machine")
	}
	values := func(f figure) float64 {
		require.Contains(t, block.results[0][d.name], f)
		return block.results[0][d.name][f]
	}
	for _, f := range block.rows {
		values(f)
	}
	checkWorkload(t, block.id, d, values)
}

// requireTable checks that the table has a head and so many rows, and all the same columns.
func requireTable(t *testing.T, text string, subjects, want int) {
	t.Helper()
	rows := 0
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "|") {
			rows++
			require.Equal(t, subjects+3, strings.Count(line, "|"), line)
		}
	}
	require.Equal(t, 2+want, rows)
}

// checkWorkload checks what must be so on a busy machine too, which may end leases and let calls fail: those of
// others are no concern of ours.
func checkWorkload(t *testing.T, id string, d description, values func(figure) float64) {
	own := d.name == "holdfast"
	kind, rest, _ := strings.Cut(id, "-")
	switch kind {
	case "sentinel", "cluster":
		if rest == "many" {
			require.Positive(t, values(figRate))
		} else {
			checkWorkload(t, rest, d, values)
		}
	case "one", "hook":
		require.Positive(t, values(figCycleMean))
		if d.bare {
			require.InDelta(t, 2, values(figSent), 0.1)
		}
	case "handler":
		require.Positive(t, values(figRequestTime))
		require.Greater(t, values(figAllocated), values(figMallocs))
	case "many", "distant":
		checkCycles(t, d, values, twoCommands)
		if d.name == "bare go-redis" { // the end of the run may cut a cycle of each worker
			require.InDelta(t, 2, values(figScripted), 64*2.5/(values(figRate)*smokeScale.cycles.Seconds()))
		}
		if kind == "distant" && d.bare {
			require.GreaterOrEqual(t, values(figCycleP50), 2000.0, "two round trips")
		}
	case "waiters":
		require.Positive(t, values(figServerCPUShare))
	case "rivals", "processes":
		checkCycles(t, d, values, twoCommands)
		require.GreaterOrEqual(t, values(figMoved), 0.0)
		require.LessOrEqual(t, values(figMoved), 100.0)
		require.LessOrEqual(t, values(figWaitP50), values(figWaitP99))
		require.LessOrEqual(t, values(figWaitP99), values(figWaitMax))
		if own {
			require.Zero(t, values(figOverlaps), "two had the lock at once")
		}
	case "service":
		checkCycles(t, d, values, twoCommands)
		require.GreaterOrEqual(t, values(figWaitP50), 2.0, "a round trip")
		if own {
			require.Zero(t, values(figOverlaps), "two had a lock at once")
		}
	case "limit", "readers", "leader":
		checkKind(t, kind, d, values)
	case "wake":
		require.False(t, math.IsNaN(values(figGapP50)))
		if own {
			require.Zero(t, values(figFailures))
		}
	case "held", "heap":
		require.Positive(t, values(figHeap))
	case "silent":
		require.LessOrEqual(t, values(figUntold), float64(silentLocks))
	case "majority":
		if id == "majority-alone" || id == "majority-healthy" || id == "majority-far" {
			require.Positive(t, values(figCycles))
		}
		if !own {
			return
		}
		// Whatever is wrong with the servers.
		require.Zero(t, values(figFailures)+values(figStuck)+values(figGoroutines))
		if id == "majority-hanging" {
			// A busy machine may not clean up in time what was on its way when the server fell silent.
			require.LessOrEqual(t, values(figKeys), 4.0)
		} else {
			require.Zero(t, values(figKeys))
		}
	case handOverID:
		require.Zero(t, values(figOverlaps))
		require.Greater(t, values(figServerCommands), twoCommands)
	case "rush":
		if own {
			require.Positive(t, values(figServed))
		}
	case "busy":
		require.Zero(t, values(figOverlaps))
		require.Positive(t, values(figWaitP99))
	default:
		t.Fatalf("no check for %q", id)
	}
}

func checkKind(t *testing.T, kind string, d description, values func(figure) float64) {
	least := twoCommands
	if d.name == "holdfast" {
		least = 1 // holders of a group can share the command of their release
	}
	switch {
	case kind == "leader":
		require.Positive(t, values(figNextLeader))
	case !d.bare && d.name != "holdfast":
	case kind == "limit":
		checkCycles(t, d, values, least)
		require.Greater(t, values(figAtOnce), 1.0)
		require.LessOrEqual(t, values(figAtOnce), 16.0)
	default:
		checkCycles(t, d, values, least)
		require.Zero(t, values(figOverlaps), "a writer was not alone")
	}
}

func TestReadersOverlapOnlyWithWriters(t *testing.T) {
	h := &history{}
	for _, e := range []event{{Got: 1, Gone: 5, Reads: true}, {Got: 2, Gone: 3, Reads: true}, {Got: 4, Gone: 7}, {Got: 6, Gone: 8, Reads: true}} {
		h.events = append(h.events, owned{event: e})
	}
	require.Equal(t, 2, h.overlaps())
	require.Equal(t, 2, h.mostAtOnce())
}

// twoCommands is what an acquisition and a release need, less the cycles that the end of a run cuts off.
const twoCommands = 1.9

func checkCycles(t *testing.T, d description, values func(figure) float64, leastCommands float64) {
	t.Helper()
	require.Positive(t, values(figRate))
	require.LessOrEqual(t, values(figLeast), values(figMost))
	require.Positive(t, values(figMost))
	if d.name == "holdfast" {
		require.Zero(t, values(figFailures)+values(figStuck))
	}
	require.GreaterOrEqual(t, values(figSent), leastCommands, "%s cannot do with fewer commands", d.name)
}

// A run that is broken off leaves nothing behind either.
func TestBrokenOff(t *testing.T) {
	redistest.Need(t)
	checkNoFilesLeft(t)
	b := benchOf("^processes$")
	b.scale.cycles = time.Minute
	var err error
	for limit := 2 * time.Second; len(b.pids) < 2; limit *= 2 { // until it gets as far as the workload
		ctx, cancel := context.WithTimeout(t.Context(), limit)
		b.pids = nil
		_, err = b.do(ctx)
		cancel()
		require.Error(t, err)
	}
	require.ErrorIs(t, err, context.DeadlineExceeded)
	requireEnded(t, b)
}

func TestChildTellsWhyItCannot(t *testing.T) {
	redistest.Need(t)
	b := benchOf("")
	err := b.trial(t.Context(), func(t *trial) { t.prepare(job{Kind: "cycles", Subject: "nobody"}) })
	require.ErrorContains(t, err, `no subject "nobody"`)
	// A child that does not come to its end ends itself.
	silent, err := net.Listen("tcp", "127.0.0.1:0") // and accepts nothing
	require.NoError(t, err)
	defer func() { _ = silent.Close() }()
	err = b.trial(t.Context(), func(t *trial) {
		t.addrs = []string{silent.Addr().String()}
		t.prepare(job{Kind: "cycles", Subject: "bare go-redis", Workers: 1, Limit: 50 * time.Millisecond})
	})
	require.ErrorContains(t, err, "not done within 50ms")
}
