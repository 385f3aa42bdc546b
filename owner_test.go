package holdfast

import (
	"math/rand/v2"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/google/uuid"
	"github.com/stretchr/testify/require"
)

// Owner values do not rest on what a program has told package uuid: two processes with the same
// source of random numbers would hold the same lock.
func TestOwnersDoNotUseTheSourceOfOthers(t *testing.T) {
	defer uuid.SetRand(nil)
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		owners := map[string]bool{}
		for range 2 { // processes
			uuid.SetRand(rand.NewChaCha8([32]byte{7}))
			l := memLocker(t, m, WithHolder("billing"))
			k := tryAcquire(t.Context(), l, "k").lock(t)
			owners[k.Owner()] = true
			require.NoError(t, k.Release())
		}
		require.Len(t, owners, 2)
	})
}
