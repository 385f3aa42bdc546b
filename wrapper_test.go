package holdfast

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

type (
	opaqueClient     struct{ redis.UniversalClient }
	unwrappingClient struct{ opaqueClient }
)

func (c unwrappingClient) HoldfastClient() redis.UniversalClient { return c.UniversalClient }

// A wrapper is reported unless it names its client. List finds the locks of all nodes either way.
func TestWrappedCluster(t *testing.T) {
	t.Parallel()
	opaque := opaqueClient{redistest.StartCluster(t, 2).Client()}
	for client, warnings := range map[redis.UniversalClient]int{opaque: 1, unwrappingClient{opaque}: 0} {
		var log strings.Builder
		l := newTestLocker(t, client, WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
		require.Equal(t, warnings, strings.Count(log.String(), "HoldfastClient"))
		for i := range 10 {
			hold(t, l, fmt.Sprint("k", i))
		}
		listed := 0
		for _, err := range l.List(t.Context(), "k*") {
			require.NoError(t, err)
			listed++
		}
		require.Equal(t, 10, listed)
		require.NoError(t, l.Close())

		d, err := Diagnose(t.Context(), client)
		require.NoError(t, err)
		require.Equal(t, warnings > 0, slices.ContainsFunc(d.Findings, func(f Finding) bool { return f.Check == "connections" }))
	}
}
