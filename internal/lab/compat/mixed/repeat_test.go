package main

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// repeat lets both processes share a job. A tick that has passed is still within its window, so the speed of the machine does not matter.
func repeat(t *testing.T, a, b *process) {
	times := []time.Time{time.Now().Add(-20 * time.Minute).Truncate(time.Minute)}
	must(t, a.take(Call{Key: "job", Tick: times[0]}).release())
	for range 10 {
		times = append(times, time.Now().Add(50*time.Millisecond).Truncate(time.Millisecond))
		var runsOfA, runsOfB int
		waitForA, waitForB := a.send("Repeat", times, &runsOfA), b.send("Repeat", times, &runsOfB)
		must(t, errors.Join(waitForA(), waitForB()))
		require.Equal(t, 1, runsOfA+runsOfB)
		a, b = b, a
	}
}
