package script

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Redis accepts TTLs of millions of years, which a Duration cannot hold. Only a key without expiry has a negative one.
func FuzzLeft(f *testing.F) {
	for _, pttl := range []int64{-1, 0, 1, 30_000, 1e13, 9e15, math.MaxInt64, math.MinInt64} {
		f.Add(pttl)
	}
	f.Fuzz(func(t *testing.T, pttl int64) {
		const century = 100 * 365 * 24 * time.Hour
		left := Left(pttl)
		switch {
		case pttl < 0:
			require.Negative(t, left)
		case pttl <= century.Milliseconds():
			require.Equal(t, max(pttl, 1), left.Milliseconds())
		default:
			require.GreaterOrEqual(t, left, century)
		}
	})
}
