package otelholdfast

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Virtual time cannot go back, so this test passes the times itself.
func TestGaugeRecoversWhenTheHostsClockIsSetBack(t *testing.T) {
	now := time.Date(2030, time.March, 1, 0, 0, 0, 0, time.UTC)
	wrong := now.AddDate(1, 0, 0)
	known := successes{}.afterCall(wrong, wrong, wrong)
	require.Equal(t, wrong, known.latest)
	require.Equal(t, now, known.afterCall(now, now, now).latest)
}
