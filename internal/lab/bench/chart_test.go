//go:build linux

package main

import (
	"encoding/xml"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChartDrawsMediansToScale(t *testing.T) {
	results := &table{}
	b := results.add(workload{id: "many"})
	for _, rate := range []float64{900, 400, 100} {
		b.results = append(b.results, map[string]figures{"holdfast": {figRate: rate}, "redislock": {figRate: 100}, "redsync": {figRate: 0}})
	}
	var svg struct {
		Texts []string `xml:"g>text"`
		Bars  []struct {
			Width string `xml:"width,attr"`
		} `xml:"g>rect"`
	}
	require.NoError(t, xml.Unmarshal([]byte(results.chart()), &svg))
	require.Equal(t, []string{"holdfast", "400", "redislock", "100", "redsync", "0", "rueidislock", "not measured"}, svg.Texts[2:])
	var widths []string
	for _, bar := range svg.Bars {
		widths = append(widths, bar.Width)
	}
	require.Equal(t, []string{"140.0", "35.0", "0.0", "0.0"}, widths)
}

func TestPanelsShowWhatIsMeasured(t *testing.T) {
	for _, p := range panels {
		require.True(t, slices.ContainsFunc(fullScale.workloads(), func(w workload) bool {
			return w.id == p.workload && slices.Contains(w.rows, p.figure)
		}), p.title)
	}
}

func TestChartShowsPeersWithFastPolling(t *testing.T) {
	results := &table{}
	b := results.add(fullScale.service())
	b.results = append(b.results, map[string]figures{"redsync": {figWaitP99: 993}, "redsync" + fastPolling: {figWaitP99: 128}})
	require.Contains(t, results.chart(), ">128<")
	require.NotContains(t, results.chart(), ">993<")
}
