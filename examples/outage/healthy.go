package main

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-go/holdfast"
)

// startHealthyWork starts what goes on during the outage: a leader, a job, and locks of each kind.
func (s *shop) startHealthyWork(ctx context.Context) {
	scheduler := s.locker("scheduler-1")
	s.repeat(ctx, time.Second, func() error {
		return scheduler.Lead(ctx, "scheduler", func(ctx context.Context) error {
			<-ctx.Done()
			return nil
		}, holdfast.WithAnnounce("scheduler-1.shop:7000"))
	})
	s.repeat(ctx, 5*time.Second, func() error {
		err := scheduler.Do(ctx, "send-invoices", work(time.Second), holdfast.ForTick(time.Now().Truncate(time.Minute)))
		if errors.Is(err, holdfast.ErrTickSkipped) {
			return nil
		}
		return err
	})

	if s.fleet == nil { // a majority has no shared locks
		s.startWorker(ctx, "search-1", "catalog", 13*time.Second, holdfast.Shared())
		s.startWorker(ctx, "search-2", "catalog", 7*time.Second, holdfast.Shared())
	}
	s.startWorker(ctx, "shipping-1", "label-printer", 9*time.Second, holdfast.WithLimit(3))
	s.startWorker(ctx, "shipping-2", "label-printer", 5*time.Second, holdfast.WithLimit(3))
	s.startWorker(ctx, "cart-1", "cart:5521", 4*time.Second, holdfast.WithTTL(10*time.Second))
}

// startWorker holds a lock for d, again and again.
func (s *shop) startWorker(ctx context.Context, holder, key string, d time.Duration, opts ...holdfast.Option) {
	locker := s.locker(holder)
	s.repeat(ctx, 0, func() error { return locker.Do(ctx, key, work(d), opts...) })
}
