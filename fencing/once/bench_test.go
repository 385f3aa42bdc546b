package once_test

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// BenchmarkRun runs new operations one after the other, on a Redis with a limit and the policy noeviction.
func BenchmarkRun(b *testing.B) {
	store, err := once.NewRedis(redistest.Start(b, redistest.WithConfig("maxmemory", "1gb")).Client())
	require.NoError(b, err)
	r, err := once.New(store)
	require.NoError(b, err)
	charge := gives("paid", nil)
	for n := 0; b.Loop(); n++ {
		_, err := r.Run(b.Context(), strconv.Itoa(n), charge)
		require.NoError(b, err)
	}
}
