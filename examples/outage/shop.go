package main

import (
	"context"
	"io"
	"log"
	"log/slog"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// shop is a lock server in memory and the services that use it. Each Locker stands for a process.
type shop struct {
	server  holdfasttest.Server
	fleet   *fleet // in place of server; nil: none
	lockers []*holdfast.Locker
	log     *log.Logger

	stop     context.CancelFunc
	services sync.WaitGroup
}

// openShop starts the services, which run until close. They keep their locks on the fleet, or in memory if that is nil.
// The shop closes the fleet.
func openShop(ctx context.Context, out io.Writer, f *fleet) (*shop, error) {
	s := &shop{fleet: f, log: log.New(out, "", log.Ltime)}
	ctx, s.stop = context.WithCancel(ctx)
	s.startHealthyWork(ctx)
	if err := s.startOutage(ctx); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

// locker returns the Locker of a new process.
func (s *shop) locker(holder string) *holdfast.Locker {
	open := s.server.Locker
	if s.fleet != nil {
		open = s.fleet.locker
	}
	locker := open(
		holdfast.WithPrefix("shop:"), holdfast.WithHolder(holder), holdfast.WithInspect(),
		// By default one of the services would give up after a second, and so end the deadlock.
		holdfast.WithDeadlockAfter(holdfast.Unlimited),
		// By default a lock is no longer renewed after ten minutes, which would end it too.
		holdfast.WithMaxHold(holdfast.Unlimited),
		// The services write nothing, so an interrupt may stop them at once, also where they wait under a lock.
		holdfast.WithCancelDelay(0),
		holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	s.lockers = append(s.lockers, locker)
	return locker
}

func (s *shop) close() {
	s.stop()
	s.services.Wait()
	for _, locker := range s.lockers {
		_ = locker.Close() // the server ends too
	}
	if s.fleet != nil {
		s.fleet.close()
	}
}

// repeat calls step again and again, with a pause in between, until ctx is canceled.
func (s *shop) repeat(ctx context.Context, pause time.Duration, step func() error) {
	s.services.Go(func() {
		for ctx.Err() == nil {
			if err := step(); err != nil && ctx.Err() == nil {
				s.log.Print(err)
			}
			_ = sleep(ctx, pause)
		}
	})
}

// work returns a function for Locker.Do that takes d.
func work(d time.Duration) func(context.Context) error {
	return func(ctx context.Context) error { return sleep(ctx, d) }
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
