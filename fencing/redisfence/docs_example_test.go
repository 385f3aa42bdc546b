package redisfence_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/fencing/redisfence"
)

// addSale adds to a total in Redis. client must read from the primary, because a replica may lack the last sale.
func addSale(ctx context.Context, locker *holdfast.Locker, client *redis.Client, totals *redisfence.Fence, cents int) error {
	return locker.Do(ctx, "total:1", func(ctx context.Context) error {
		claim, _ := fencing.ClaimFrom(ctx)
		err := totals.Enter(ctx, "total:1", claim.Token, fencing.By(claim.Owner)) // before the first read
		if err != nil {
			return err
		}
		total, err := client.Get(ctx, "total:1").Int()
		if err != nil && !errors.Is(err, redis.Nil) {
			return err
		}
		return totals.Set(ctx, "total:1", total+cents, 0, claim.Token, fencing.By(claim.Owner))
	}, holdfast.WithFencing())
}

// A value in Redis that refuses the writes of whoever has lost the lock.
func Example() {
	server, err := miniredis.Run()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()}) // in a program: "localhost:6379"
	defer client.Close()
	totals, err := redisfence.New(client)
	if err != nil {
		fmt.Println(err)
		return
	}
	// The prefix keeps the lock "total:1" apart from the value "total:1".
	locker, err := holdfast.New(client, holdfast.WithPrefix("lock:"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer locker.Close()
	ctx := context.Background()

	fmt.Println(addSale(ctx, locker, client, totals, 250))
	fmt.Println(addSale(ctx, locker, client, totals, 999))
	fmt.Println(client.Get(ctx, "total:1").Val())
	err = totals.Set(ctx, "total:1", 0, 0, 1) // by an old holder
	fmt.Println("stale:", errors.Is(err, fencing.ErrStale))
	// Output:
	// <nil>
	// <nil>
	// 1249
	// stale: true
}
