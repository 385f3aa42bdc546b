package load

import (
	"fmt"
	"testing"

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
	done := 0
	run := func(n int) {
		spread(t, workers, n, func(i int) error {
			k, err := l.Acquire(t.Context(), fmt.Sprint("cycle:", done+i)) // a new name each time
			if err != nil {
				return err
			}
			return release(k)
		})
		done += n
	}
	run(cycles / 10) // connections, buffers and pools
	before := heap()
	for range 3 {
		run(cycles * 3 / 10)
		now := heap()
		t.Logf("after %d cycles: %d kB of heap", done, now>>10)
		require.Less(t, now, before+slack)
	}
	require.NoError(t, l.Close())
	require.NoError(t, client.Close())
	nothingLeft(t, s)
}
