//go:build unix

package drill

import (
	"context"
	"runtime"
	"syscall"
	"time"
)

// Batches mostly wait, so many run at the same time; but a machine that is too busy to keep
// time would be all that the drill measures.
const (
	lateness      = 10 * time.Millisecond // of a timer, above which a full run begins no batch
	looksAtTimer  = 20
	patience      = 10 * time.Second // after which one is begun all the same
	filesPerBatch = 1500             // open at the same time, at most: connections through proxies have two each
)

// gate lets batches begin.
type gate struct {
	room chan struct{}
	calm bool // it waits for a machine that keeps time
}

// newGate returns a gate for so many batches at a time, by default as many as the machine bears.
func newGate(parallel int, s scale) *gate {
	if parallel <= 0 {
		parallel = s.perCPU * runtime.NumCPU()
		var files syscall.Rlimit
		if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err == nil {
			parallel = max(1, min(parallel, int(min(files.Cur, 1<<20))/filesPerBatch))
		}
	}
	return &gate{make(chan struct{}, parallel), s.again > 0}
}

// enter waits until there is room for one more batch, and reports false if ctx ends before.
func (g *gate) enter(ctx context.Context) bool {
	select {
	case g.room <- struct{}{}:
	case <-ctx.Done():
		return false
	}
	for end := time.Now().Add(patience); g.calm && time.Now().Before(end) && ctx.Err() == nil && late() > lateness; {
	}
	return ctx.Err() == nil
}

func (g *gate) leave() { <-g.room }

// late returns how late short timers are at worst.
func late() (worst time.Duration) {
	for range looksAtTimer {
		start := time.Now()
		time.Sleep(5 * time.Millisecond)
		worst = max(worst, time.Since(start)-5*time.Millisecond)
	}
	return worst
}
