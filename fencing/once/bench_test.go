package once_test

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// BenchmarkRun runs new operations one after the other, on a Redis with a limit and the policy noeviction.
// Its metric median-ns/run leaves out the pauses.
func BenchmarkRun(b *testing.B) {
	for _, pause := range []time.Duration{0, 15 * time.Millisecond} {
		b.Run("pause="+pause.String(), func(b *testing.B) {
			store, err := once.NewRedis(redistest.Start(b, redistest.WithConfig("maxmemory", "1gb")).Client())
			require.NoError(b, err)
			r, err := once.New(store)
			require.NoError(b, err)
			charge := gives("paid", nil)
			var took []time.Duration
			for n := 0; b.Loop(); n++ {
				time.Sleep(pause)
				start := time.Now()
				_, err := r.Run(b.Context(), strconv.Itoa(n), charge)
				took = append(took, time.Since(start))
				require.NoError(b, err)
			}
			slices.Sort(took)
			b.ReportMetric(float64(took[len(took)/2]), "median-ns/run")
		})
	}
}
