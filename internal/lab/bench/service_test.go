//go:build linux

package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestRequestsOfAService(t *testing.T) {
	j := fullScale.service().job
	j.Duration = 1000 * time.Second
	requests := j.requests()
	total := float64(len(requests))
	require.InEpsilon(t, 200, total*float64(j.processes)/j.Duration.Seconds(), 0.02, "requests a second")

	shares := map[string]float64{}
	for _, r := range requests {
		shares[r.key] += 1 / total
	}
	require.Len(t, shares, 100)
	require.InDelta(t, 0.234, shares["bench:0"], 0.01)
	require.InDelta(t, 0.109, shares["bench:1"], 0.01)

	otherSubject, otherInstance, otherRound := j, j, j
	otherSubject.Subject = "redsync"
	otherInstance.Instance++
	otherRound.Round++
	require.Equal(t, requests, otherSubject.requests())
	require.NotEqual(t, requests[0], otherInstance.requests()[0])
	require.NotEqual(t, requests[0], otherRound.requests()[0])
}

func TestOnlyHoldsOfOneKeyOverlap(t *testing.T) {
	held := func(key string, from, to int64) *report {
		return &report{Workers: []workerReport{{Key: key, Events: []event{{Got: from, Gone: to}}}}}
	}
	require.Equal(t, 1, overlapsOfEachKey([]*report{held("a", 1, 5), held("b", 2, 6), held("a", 4, 7)}))
}
