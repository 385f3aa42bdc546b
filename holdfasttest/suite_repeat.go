package holdfasttest

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store"
)

// repeating checks that replicas which call Repeat run no tick twice, and go on after a failure.
func repeating(s *suite) {
	lockers := []*holdfast.Locker{s.locker(s.lasting()), s.locker(s.lasting())}
	if _, ok := lockers[0].Store().(store.TickStore); !ok {
		s.t.Log("scheduled jobs are refused")
		return
	}
	const enough = 3
	stop, cancel := context.WithTimeout(s.t.Context(), s.patience()+10*time.Second)
	defer cancel()
	var (
		mu        sync.Mutex
		hasFailed bool
		runs      []time.Time // These are the ticks that have succeeded.
		wg        sync.WaitGroup
	)
	run := func(ctx context.Context) error {
		mu.Lock()
		defer mu.Unlock()
		if !hasFailed {
			hasFailed = true
			return errors.New("the first run fails")
		}
		runs = append(runs, holdfast.TickFrom(ctx))
		if len(runs) == enough {
			cancel()
		}
		return nil
	}
	for _, l := range lockers {
		wg.Go(func() { // ends with stop
			err := l.Repeat(stop, s.key, holdfast.Every(200*time.Millisecond), run)
			if !errors.Is(err, context.Canceled) {
				s.t.Errorf("Repeat has ended before its job succeeded %d times: %v", enough, err)
			}
		})
	}
	wg.Wait()
	for i := 1; i < len(runs); i++ {
		if !runs[i].After(runs[i-1]) {
			s.t.Errorf("Repeat has run %v after %v", runs[i], runs[i-1])
		}
	}
	if _, ok := lockers[0].Store().(store.TickForgetter); ok {
		s.noError("ForgetTick", lockers[0].ForgetTick(s.t.Context(), s.key))
	}
}
