package main

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
)

// In a rush the checkout hands the lock to a waiter of the release that is not the first of its process. The release does not
// take the record of the rush for a waiter, and serves those that were passed over.
func rush(t *testing.T, a, b *process) {
	checkout, release, call := a, b, writer
	if b.name == "checkout" {
		checkout, release, call = b, a, Call{Key: "k", Kind: Kind{Limit: 1, Places: 1}}
	}
	holder := checkout.take(call)
	var waiters []*hold
	for _, p := range []*process{release, checkout, release, checkout} {
		waiters = append(waiters, p.ask(call))
		until(t, p.name+" waits", func() bool { return len(p.inspect("k").Waiters) == len(waiters) })
	}
	beginRush(t, a.sockets[0], 2)
	for _, p := range []*process{a, b} {
		until(t, p.name+" reads all waiters", func() bool { return len(p.inspect("k").Waiters) == len(waiters) })
	}

	overtaker := waiters[2]
	must(t, errors.Join(holder.release(), overtaker.wait()))
	above(t, overtaker, holder)
	checkout.sees("k", overtaker)
	checkout.refused(call)
	must(t, overtaker.release())

	// Their order depends on whether the release knows rushes.
	rest := []*hold{waiters[0], waiters[1], waiters[3]}
	var served sync.WaitGroup
	for _, h := range rest {
		served.Go(func() { assert.NoError(t, errors.Join(h.wait(), h.release())) }) // ends within twice the patience
	}
	served.Wait()
	for _, h := range rest {
		above(t, h, overtaker)
	}
	must(t, release.take(call).release())
}

// beginRush stores the record of a rush on "k", and makes its first waiters so old that they are passed over.
// The timeout is an hour, so that nothing depends on the speed of the machine.
func beginRush(t *testing.T, socket string, passedOver int64) {
	const queue, entries, timeout = "{lock:k}:queue", "{lock:k}:waiters", time.Hour
	ctx, now := t.Context(), time.Now()
	client := redis.NewClient(&redis.Options{Network: "unix", Addr: socket, ReadTimeout: patience})
	defer client.Close()
	owners, err := client.ZRange(ctx, queue, 0, passedOver-1).Result()
	must(t, err)
	for _, owner := range owners {
		must(t, client.ZIncrBy(ctx, queue, -0.9*float64(timeout.Milliseconds()), owner).Err())
	}
	record := fmt.Sprintf("%d %d 3 %d earlier", now.Add(timeout).UnixMilli(), timeout.Milliseconds(), now.UnixMilli())
	must(t, client.HSet(ctx, entries, "", record).Err())
}
