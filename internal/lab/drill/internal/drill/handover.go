//go:build unix

package drill

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast"
)

// handOverFaults last for less than half a TTL, but longer than the short lease that a waiter may be handed.
var handOverFaults = []fault{
	{name: "handed-pause", text: "the holder is stopped for 0.4 TTL just after a hand-over", kinds: []Kind{single, sentinel},
		handed: true, harmless: true, slow: 5, do: pause(0.4, false).do},
	{name: "handed-stall", text: "Redis is stopped for 0.4 TTL just after a hand-over", kinds: []Kind{single},
		handed: true, harmless: true, slow: 5, own: true, full: true,
		do: func(b *batch) {
			b.begin()
			b.Servers.data[0].Stop()
			time.Sleep(b.TTL * 4 / 10)
			b.Servers.data[0].Cont()
		}},
}

// startHanded takes all locks itself, lets holder and rival queue for them in this order, and releases them. It
// returns as soon as the holder has them.
func (b *batch) startHanded() {
	ctx := context.Background()
	locker := b.ownLocker()
	defer locker.Close()
	var locks []*holdfast.Lock
	for _, t := range b.Trials {
		k, err := locker.Acquire(ctx, t.Key)
		b.must(err)
		locks = append(locks, k)
	}
	awaitWaiters := func(n int) {
		for _, k := range locks {
			await(takeLimit, func() bool {
				info, err := locker.Inspect(ctx, k.Key())
				return err == nil && len(info.Waiters) == n
			})
		}
	}
	b.holder = b.start("holder")
	awaitWaiters(1)
	b.rival = b.start("rival")
	awaitWaiters(2)
	var releases sync.WaitGroup
	for _, k := range locks {
		releases.Go(func() { _ = k.Release() }) // bounded; a lock that is left ends by itself
	}
	releases.Wait()
	await(takeLimit, b.hasAll("holder"))
}
