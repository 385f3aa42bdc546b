//go:build linux

package main

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMedian(t *testing.T) {
	require.True(t, math.IsNaN(median(nil)))
	require.InDelta(t, 7, median([]float64{7}), 0)
	require.InDelta(t, 3, median([]float64{9, 1, 3}), 0)
	require.InDelta(t, 2.5, median([]float64{4, 1, 3, 2}), 0)
}

func TestPercentile(t *testing.T) {
	require.True(t, math.IsNaN(percentile(nil, 50)))
	values := []float64{15, 20, 35, 40, 50}
	// Nearest rank of five: 30 % is rank 1.5, so the second; 40 % exactly the second.
	for p, want := range map[float64]float64{0: 15, 5: 15, 30: 20, 40: 20, 50: 35, 99: 50, 100: 50} {
		require.InDelta(t, want, percentile(values, p), 0, p)
	}
	var hundred []float64
	for i := range 100 {
		hundred = append(hundred, float64(100-i))
	}
	require.InDelta(t, 50, percentile(hundred, 50), 0)
	require.InDelta(t, 99, percentile(hundred, 99), 0)
}

func TestCell(t *testing.T) {
	require.Equal(t, "–", cell(nil))
	require.Equal(t, "–", cell([]float64{math.NaN()}))
	require.Equal(t, "12.3", cell([]float64{12.34}))
	require.Equal(t, "12.3 (12–13)", cell([]float64{12.34, 12, 13}))
	require.Equal(t, "2", cell([]float64{2, 2.001, 1.999}))
	require.Equal(t, "-2 (-3 to 1)", cell([]float64{-3, 1, -2}))
	for v, want := range map[float64]string{
		0: "0", -0.001: "0", 0.256: "0.26", 9.996: "10", 99.96: "100", 100: "100", 1234.5: "1234", -12.34: "-12.3",
	} {
		require.Equal(t, want, number(v))
	}
}

// Commands are found wherever the stream is cut, also if a body looks like a frame.
func TestFramer(t *testing.T) {
	stream := "*1\r\n$4\r\nPING\r\n*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$9\r\n*1\r\n$1\r\nx\r\n*2\r\n$3\r\nGET\r\n$0\r\n\r\n"
	for i := range len(stream) {
		for j := i; j <= len(stream); j++ {
			var f framer
			n := f.feed([]byte(stream[:i])) + f.feed([]byte(stream[i:j])) + f.feed([]byte(stream[j:]))
			require.Equal(t, 3, n, "cut at %d and %d", i, j)
		}
	}
}

func requireFigures(t *testing.T, got, want figures) {
	t.Helper()
	for name, value := range want {
		require.InDelta(t, value, got[name], 1e-9, name)
	}
}

// Times in milliseconds, of two workers:
//
//	0: asks 0, has 1, releases 3, through 4; asks 4, has 9, releases 10, through 11
//	1: asks 0, has 5, releases 8, through 9; asks 9, cut off after 7
func TestHistory(t *testing.T) {
	ms := func(begin, got, gone, back int64) event {
		return event{begin * 1e6, got * 1e6, gone * 1e6, back * 1e6, false}
	}
	reports := []*report{
		{Workers: []workerReport{{Events: []event{ms(0, 1, 3, 4), ms(4, 9, 10, 11)}}}, Sent: 7, Mallocs: 30},
		{Workers: []workerReport{{Events: []event{ms(0, 5, 8, 9)}, Cut: 7e6}}, Sent: 5},
	}
	h := newHistory(reports)
	require.Equal(t, []int{2, 1}, h.counts)
	require.Equal(t, []float64{1, 5, 5, 7}, h.waits())
	require.Equal(t, []float64{2, 1}, h.gaps())
	require.InDelta(t, 100, h.moved(), 0)
	require.Zero(t, h.overlaps())
	require.Zero(t, h.outOfTurn())
	require.Equal(t, []float64{2000, 6000, 6000}, h.cycles())

	f := cycleFigures(reports, true, 30*time.Millisecond, usage{commands: 18, cpu: 3 * time.Millisecond})
	requireFigures(t, f, figures{
		figRate: 100, figCut: 1, figWaitP50: 5, figWaitP99: 7, figWaitMax: 7, figGapP50: 1, figGapP99: 2,
		figSent: 4, figScripted: 2, figMallocs: 10, figServerCPU: 1000, figLeast: 1, figMost: 2, figMoved: 100,
		figOverlaps: 0, figCycleP50: 6000,
	})

	// One holds long; the other two have it meanwhile, one after the other.
	h = newHistory([]*report{{Workers: []workerReport{
		{Events: []event{ms(0, 1, 20, 21)}}, {Events: []event{ms(0, 2, 3, 4), ms(4, 5, 6, 7)}},
	}}})
	require.Equal(t, 2, h.overlaps())
	require.InDelta(t, 50, h.moved(), 0)

	// One waits while the other has it twice.
	h = newHistory([]*report{{Workers: []workerReport{
		{Events: []event{ms(0, 8, 9, 10)}}, {Events: []event{ms(0, 2, 3, 4), ms(4, 5, 6, 7)}},
	}}})
	require.InDelta(t, 33.3, h.outOfTurn(), 0.1)
}

func TestTargetsCompareWithinRounds(t *testing.T) {
	b := &block{results: []map[string]figures{
		{"holdfast": {figRate: 99}}, // the peer failed
		{"holdfast": {figRate: 2}, "peer": {figRate: 1}},
		{"holdfast": {figRate: 40}, "peer": {figRate: 10}},
	}}
	for target, want := range map[target]string{
		{"", figRate, "peer", atLeast, 3}: "met", {"", figRate, "peer", atLeast, 3.1}: "missed",
		{"", figRate, "", atMost, 40}: "met", {"", figRate, "", atMost, 39}: "missed",
		{"", figKeys, "", atMost, 0}: "not measured",
	} {
		_, verdict := target.judge(b, "holdfast")
		require.Equal(t, want, verdict, target)
	}
}

func TestOtherFigures(t *testing.T) {
	f := wakeFigures(&report{Times: []int64{10e6, 0, 30e6}}, &report{Times: []int64{14e6, 99e6, 0}})
	require.InDelta(t, 4, f[figGapP50], 0)
	require.InDelta(t, 360, f[figGapP99], 0, "one that did not come counts with what was left of its slot")
	require.InDelta(t, 1, f[figCut], 0)

	f = silentFigures([]int64{100e6, 100e6, 100e6}, []int64{90e6, 0, 107e6})
	require.Subset(t, f, figures{figToldFirst: -10, figToldLast: 7, figUntold: 1})

	r := &report{Lost: 1, Sent: 40, Heap: 1000, CPU: time.Second}
	f = heldFigures(r, 10, 4*time.Second, 7, usage{commands: 100, cpu: 2 * time.Second})
	requireFigures(t, f, figures{
		figLost: 3, figSentRate: 10, figScriptedRate: 15, figHeap: 100, figCPUShare: 25, figServerCPUShare: 50,
	})

	f = majorityFigures(&report{Times: []int64{1e6, 2e6, 3e6}}, 4)
	require.Subset(t, f, figures{figCycles: 1, figAcquireP99: 3, figReleaseP99: 2, figKeys: 4})
}

func TestDelayProxy(t *testing.T) {
	c := goRedis(settings{wire: &wire{}}, startDelayProxy(t, redistest.Start(t).Addr(), 2*time.Millisecond))
	defer func() { _ = c.Close() }()
	long := strings.Repeat("x", 100_000)
	require.NoError(t, c.Set(t.Context(), "k", long, 0).Err())
	require.Equal(t, long, c.Get(t.Context(), "k").Val())
}
