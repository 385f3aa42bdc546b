package load

import (
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A lock that was taken and released leaves nothing: no memory, no goroutine, no key.
func TestCycles(t *testing.T) {
	leaktest.Check(t)
	cycles := size(1_000_000, 100_000, 20_000)
	const (
		workers = 64
		slack   = 1 << 20 // of heap: what pools have by chance
	)
	s := redistest.Start(t)
	client := s.Client(named)
	l := newLocker(t, client)
	var done atomic.Int64
	run := func(n int) {
		var wg sync.WaitGroup
		for range workers {
			wg.Go(func() {
				for i := done.Add(1); i <= int64(n); i = done.Add(1) {
					k, err := l.Acquire(t.Context(), fmt.Sprint("cycle:", i)) // a new name each time
					if err == nil {
						err = release(k)
					}
					if !assert.NoError(t, err) {
						return
					}
				}
			})
		}
		wg.Wait()
		done.Store(int64(n))
	}
	run(cycles / 10) // connections, buffers and pools
	before := heap()
	for part := range 3 {
		run(cycles/10 + (part+1)*cycles*3/10)
		now := heap()
		t.Logf("after %d cycles: %d kB of heap", done.Load(), now>>10)
		require.Less(t, now, before+slack)
	}
	require.NoError(t, l.Close())
	require.NoError(t, client.Close())
	nothingLeft(t, s)
}
