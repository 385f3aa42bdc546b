package memory_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/store/memory"
)

func TestTokensGrowAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last fencing.Token
		for range 3 {
			l, err := memory.New(holdfast.WithFencing())
			require.NoError(t, err)
			for range 5 {
				k, err := l.Acquire(t.Context(), "k")
				require.NoError(t, err)
				require.Greater(t, k.Token(), last)
				last = k.Token()
				require.NoError(t, k.Release())
			}
			require.NoError(t, l.Close())
			time.Sleep(time.Millisecond)
		}
	})
}

func TestInvalidOptions(t *testing.T) {
	for _, o := range []holdfast.Option{holdfast.WithTTL(0), holdfast.StoreOption("of another store")} {
		_, err := memory.New(o)
		require.ErrorIs(t, err, holdfast.ErrInvalid)
	}
}
