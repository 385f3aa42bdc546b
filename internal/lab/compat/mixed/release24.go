//go:build !release2 && !release3 && !release4 && !release5 && !release6 && !release7 && !release8 && !release15

package main

import (
	"context"
	"time"
)

// plannedTimes is a schedule that ends.
type plannedTimes []time.Time

func (p plannedTimes) Next(t time.Time) time.Time {
	for _, planned := range p {
		if planned.After(t) {
			return planned
		}
	}
	return time.Time{}
}

// Repeat takes part in the job "job" until it has nothing more to do at these times, and counts its own runs.
func (w *Worker) Repeat(times []time.Time, runs *int) error {
	return w.locker.Repeat(context.Background(), "job", plannedTimes(times), func(context.Context) error {
		*runs++
		return nil
	})
}
