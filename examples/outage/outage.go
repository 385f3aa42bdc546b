package main

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast"
)

const (
	orderKey   = "order:1042"
	stockKey   = "stock:espresso"
	accountKey = "account:77"
)

// circle is the shop's mistake: each service takes its own lock and then that of the next.
var circle = []struct{ holder, holds, wants, request string }{
	{"order-1", orderKey, stockKey, "POST /orders"},
	{"inventory-1", stockKey, accountKey, "POST /reservations"},
	{"payment-1", accountKey, orderKey, "POST /charges"},
}

const customers = 4

// startOutage makes the services deadlock, and lets customers queue behind them.
func (s *shop) startOutage(ctx context.Context) error {
	allHold := make(chan struct{})
	defer close(allHold)
	for _, service := range circle {
		locker := s.locker(service.holder)
		lock, err := locker.Acquire(ctx, service.holds, holdfast.WithLabels(map[string]string{"request": service.request}))
		if err != nil {
			return err
		}
		s.services.Go(func() {
			defer lock.Release()
			<-allHold
			if err := locker.Do(lock.Context(), service.wants, work(200*time.Millisecond)); err != nil {
				s.log.Printf("%s gives up: %v", service.holder, err)
				return
			}
			s.log.Printf("%s has finished", service.holder)
		})
		time.Sleep(10 * time.Millisecond) // so that the locks differ in age
	}
	for i := range customers {
		s.startCustomer(ctx, fmt.Sprintf("checkout-%d", i+1))
	}
	return nil
}

// startCustomer buys espresso again and again, whenever the stock can be locked.
func (s *shop) startCustomer(ctx context.Context, holder string) {
	locker := s.locker(holder)
	s.repeat(ctx, 10*time.Second, func() error {
		err := locker.Do(ctx, stockKey, work(2*time.Second))
		if err == nil {
			s.log.Printf("%s has sold espresso", holder)
		}
		return err
	})
}
