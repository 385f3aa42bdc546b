package otelholdfast

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// Virtual time cannot go back, so this test passes the times itself.
func TestGaugeRecoversWhenTheHostsClockIsSetBack(t *testing.T) {
	now := time.Date(2030, time.March, 1, 0, 0, 0, 0, time.UTC)
	wrong := now.AddDate(1, 0, 0)
	known := successes{}.afterCall(holdfast.JobStatus{LastSuccess: wrong}, wrong, wrong)
	require.Equal(t, wrong, known.latest)
	require.Equal(t, now, known.afterCall(holdfast.JobStatus{LastSuccess: now}, now, now).latest)
}

func TestOnlyASuccessPostponesTheDueTime(t *testing.T) {
	now := time.Now()
	hour := func(n time.Duration) time.Time { return now.Add(n * time.Hour) }
	var known successes
	for _, step := range []struct {
		name   string
		status holdfast.JobStatus
		due    time.Time
	}{
		{"a first run fails", holdfast.JobStatus{Due: hour(-9)}, hour(-9)},
		{"so does the next", holdfast.JobStatus{Due: hour(-8)}, hour(-9)},
		{"a run succeeds", holdfast.JobStatus{LastSuccess: hour(-7), Due: hour(-6)}, hour(-6)},
		{"the record is lost", holdfast.JobStatus{Due: hour(-5)}, hour(-6)},
		{"the store is down", holdfast.JobStatus{}, hour(-6)},
		{"Do repeats a run", holdfast.JobStatus{LastSuccess: hour(-1)}, time.Time{}},
		{"Repeat finds that", holdfast.JobStatus{LastSuccess: hour(-1), Due: now}, now},
		{"a clock is a year ahead", holdfast.JobStatus{LastSuccess: hour(9000), Due: hour(9001)}, time.Time{}},
	} {
		known = known.afterCall(step.status, time.Time{}, now)
		require.Equal(t, step.due, known.due, step.name)
	}
}
