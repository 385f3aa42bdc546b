package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	cycles    = 500
	handOvers = 100
)

// measure prints, as a row of a Markdown table, what it takes to acquire and release a free lock, and
// how long a waiter waits after the Release of the holder.
func measure(ctx context.Context, on string, lockers []*holdfast.Locker) error {
	var both, gaps []time.Duration
	for range cycles {
		start := time.Now()
		lock, err := lockers[0].Acquire(ctx, "free")
		if err != nil {
			return err
		}
		if err := lock.Release(); err != nil {
			return err
		}
		both = append(both, time.Since(start))
	}
	lock, err := lockers[0].Acquire(ctx, "wanted")
	if err != nil {
		return err
	}
	for i := range handOvers {
		type grant struct {
			lock *holdfast.Lock
			err  error
			at   time.Time
		}
		got := make(chan grant, 1)
		go func() { // ends with the lock, or with ctx
			next, err := lockers[(i+1)%len(lockers)].Acquire(ctx, "wanted")
			got <- grant{next, err, time.Now()}
		}()
		time.Sleep(20 * time.Millisecond) // it waits by now
		start := time.Now()
		if err := lock.Release(); err != nil {
			return err
		}
		g := <-got
		if g.err != nil {
			return g.err
		}
		gaps = append(gaps, g.at.Sub(start))
		lock = g.lock
	}
	fmt.Printf("| %s | %s | %s | %s |\n", on, percentile(both, 50), percentile(both, 99), percentile(gaps, 50))
	return lock.Release()
}

func percentile(all []time.Duration, p int) string {
	slices.Sort(all)
	return fmt.Sprintf("%.2f ms", all[(len(all)-1)*p/100].Seconds()*1000)
}
