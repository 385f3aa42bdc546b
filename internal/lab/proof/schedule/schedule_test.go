package schedule

import (
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/holdfast-go/holdfast/internal/lab/proof"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// 10,000 random schedules in memory, under virtual time: 100 times the 100 of rapid, or what -rapid.checks says;
// fewer with the race detector, and with -short. One that breaks a promise is made as short as it can be, and the test
// says how to run it again.
func TestSchedules(t *testing.T) {
	t.Parallel()
	const parts = 4
	times := 25
	switch {
	case testing.Short():
		times = 5
	case proof.Raced():
		times = 6
	}
	for i := range parts {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			t.Parallel()
			for range times {
				rapid.Check(t, func(t *rapid.T) {
					x := plans.Draw(t, "plan")
					rapid.SyncTest(t, func(t *rapid.T) {
						require.NoError(t, run(inMemory(t, mutant{}, nil), x))
					})
				})
			}
		})
	}
}

// A fixed lease is released after its validity, but before its key expires. Random schedules seldom get here.
func TestScheduleWithALateRelease(t *testing.T) {
	t.Parallel()
	for _, ms := range []int{2667, 2668, 2999} {
		synctest.Test(t, func(t *testing.T) {
			x := plan{steps: []step{{what: "try", fixed: true}, {what: "wait"}, {what: "pass", ms: ms}, {what: "release"}}}
			require.NoError(t, run(inMemory(t, mutant{}, nil), x), x)
		})
	}
}

// Random schedules on real servers, 100 on each of them at the same time.
func TestSchedulesOnRedis(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	for i, s := range redistest.StartN(t, 4) {
		t.Run(strconv.Itoa(i), func(t *testing.T) {
			t.Parallel()
			rapid.Check(t, func(t *rapid.T) {
				require.NoError(t, run(onRedis(t, s), plans.Draw(t, "plan")))
			})
		})
	}
}

// Process 0 has the lock between two restarts, of which process 1 notices only the second. Random schedules seldom get here.
func TestScheduleWithAMissedPrimary(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	require.NoError(t, run(onRedis(t, redistest.Start(t)), plan{fenced: true, steps: []step{
		{what: "try", which: 1, fixed: true},
		{what: "restart"},
		{what: "wait", which: 0, fixed: true},
		{what: "wait", which: 0},
		{what: "restart"},
		{what: "try", which: 1, fixed: true},
		{what: "release", which: 0},
	}}))
}
