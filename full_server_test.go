package holdfast

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestMinHoldOnAFullServer(t *testing.T) {
	s := parallelServer(t)
	l := newTestLocker(t, s.Client(), WithMinHold(time.Hour))
	locks := []*Lock{hold(t, l, "plain"), hold(t, l, "fenced", WithFencing()), hold(t, l, "place", WithLimit(2))}
	require.NoError(t, s.Admin().ConfigSet(t.Context(), "maxmemory", "1").Err())
	for _, k := range locks {
		require.NoError(t, k.Release(), k.Key())
		require.Contains(t, s.Admin().Get(t.Context(), k.Key()).Val(), ".kept")
		require.Greater(t, s.Admin().PTTL(t.Context(), k.Key()).Val(), 50*time.Minute)
	}
}
