package fleet

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast"
)

// These tests have pods that are idle, and so have no connections, until they all wake at the same moment. They run on
// virtual time.

// tick makes all pods try to run the same jobs. Each job must run once, and no call may fail.
func (f *fleet) tick(jobs int) {
	var runs, failures atomic.Int64
	var wg sync.WaitGroup
	tick := holdfast.ForTick(time.Now().Truncate(time.Millisecond))
	for _, l := range f.lockers {
		for job := range jobs {
			wg.Go(func() {
				err := l.Do(f.t.Context(), fmt.Sprint("job:", job), func(context.Context) error {
					runs.Add(1)
					return nil
				}, tick, holdfast.WithWait(0))
				if err != nil && !errors.Is(err, holdfast.ErrTickSkipped) {
					failures.Add(1)
				}
			})
		}
	}
	wg.Wait()
	assert.EqualValues(f.t, jobs, runs.Load(), "runs")
	assert.Zero(f.t, failures.Load(), "failed calls")
}

func TestFirstTick(t *testing.T) {
	run(t, setup{pods: 650, idle: true, options: []holdfast.Option{holdfast.WithGrace(4 * sec)}}, func(f *fleet) { f.tick(1) })
}

// A pod needs one connection for the tick, and a regular one while it keeps watching the server.
func TestLaterTickNeedsTwoDials(t *testing.T) {
	run(t, setup{pods: 20, idle: true}, func(f *fleet) {
		f.tick(3)
		time.Sleep(time.Minute)
		f.dials.Store(0)
		f.tick(3)
		time.Sleep(time.Minute)
		assert.Less(f.t, float64(f.dials.Load())/float64(f.pods), 2.5)
	})
}

func TestRegularDialsAreScattered(t *testing.T) {
	run(t, setup{pods: 60, idle: true}, func(f *fleet) {
		f.hold("worker", 1)
		time.Sleep(15 * sec)
		for range 30 {
			assert.Less(f.t, f.watch(sec).dialsPerPod, 0.75)
		}
	})
}
