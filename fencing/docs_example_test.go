package fencing_test

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// inventory is kept in the memory of one process, for workers elsewhere.
type inventory struct {
	gate *fencing.Gate

	mu    sync.Mutex
	pairs map[string]int
}

// take takes pairs of an item for the holder of a lock, whose token has come with the request.
func (i *inventory) take(ctx context.Context, item string, token fencing.Token, pairs int) error {
	return i.gate.Do(ctx, item, token, func(ctx context.Context) error {
		i.mu.Lock()
		defer i.mu.Unlock()
		if ctx.Err() != nil {
			return context.Cause(ctx) // a newer holder waits for the end of this function
		}
		if i.pairs[item] < pairs {
			return errors.New("sold out")
		}
		i.pairs[item] -= pairs
		return nil
	})
}

// The memory of a process that refuses whoever has lost the lock.
func ExampleGate() {
	gate, err := fencing.NewGate()
	if err != nil {
		fmt.Println(err)
		return
	}
	stock := &inventory{gate: gate, pairs: map[string]int{"shoe": 5}}
	ctx := context.Background()
	fmt.Println(stock.take(ctx, "shoe", 7, 1))
	fmt.Println(stock.take(ctx, "shoe", 8, 1))
	fmt.Println(stock.take(ctx, "shoe", 7, 1))
	// Output:
	// <nil>
	// <nil>
	// fencing: stale token 7 for "shoe", which has seen 8
}

// The function under the lock gets the token in its context.
func ExampleClaimFrom() {
	locker, _ := holdfasttest.New() // in a program one of holdfast.New
	defer locker.Close()

	err := locker.Do(context.Background(), "order:1", func(ctx context.Context) error {
		claim, ok := fencing.ClaimFrom(ctx)
		fmt.Println(claim.Token, ok)
		return nil
	}, holdfast.WithFencing())
	if err != nil {
		fmt.Println(err)
	}
	// Output: 1 true
}

// FromContext returns the token alone.
func ExampleFromContext() {
	fmt.Println(fencing.FromContext(fencing.NewContext(context.Background(), 7)))
	// Output: 7 true
}
