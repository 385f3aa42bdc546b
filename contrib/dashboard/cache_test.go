package dashboard

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// slowCache returns a cache whose readings take a second and are current for two, and their number.
func slowCache() (*cache, *atomic.Int32) {
	var readings atomic.Int32
	return &cache{read: func() *state {
		readings.Add(1)
		started := time.Now()
		time.Sleep(time.Second)
		return &state{started: started, expires: time.Now().Add(2 * time.Second)}
	}}, &readings
}

func TestViewersShareReadings(t *testing.T) {
	for _, viewers := range []int{1, 10} {
		synctest.Test(t, func(t *testing.T) {
			c, readings := slowCache()
			end := time.Now().Add(time.Minute)
			var wg sync.WaitGroup
			for range viewers {
				wg.Go(func() {
					for time.Now().Before(end) {
						s, err := c.get(t.Context())
						assert.NoError(t, err)
						time.Sleep(time.Until(s.expires))
					}
				})
				time.Sleep(700 * time.Millisecond)
			}
			wg.Wait()
			time.Sleep(time.Hour) // without viewers
			require.EqualValues(t, 20, readings.Load())
		})
	}
}

func TestAViewerWhoLeavesDoesNotCancelTheReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, readings := slowCache()
		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		_, err := c.get(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = c.get(t.Context())
		require.NoError(t, err)
		require.EqualValues(t, 1, readings.Load())
	})
}

func TestInvalidateDiscardsTheReadingInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := slowCache()
		broken := time.Now().Add(time.Second / 2)
		time.AfterFunc(time.Until(broken), c.invalidate)
		s, err := c.get(t.Context())
		require.NoError(t, err)
		require.True(t, s.started.After(broken))
	})
}
