package holdfast_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/holdfast-go/holdfast"
)

// move stands for work that needs two locks.
func move(ctx context.Context, from, to string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	fmt.Println("moved from", from, "to", to)
	return nil
}

func transfer(ctx context.Context, from, to string) error {
	first, second := min(from, to), max(from, to) // the same order everywhere, so there is no deadlock
	return locker.Do(ctx, "account:"+first, func(ctx context.Context) error {
		return locker.Do(ctx, "account:"+second, func(ctx context.Context) error {
			return move(ctx, from, to)
		})
	})
}

func Example_nested() {
	startService()
	defer locker.Close()
	fmt.Println("error:", transfer(ctx, "b", "a"))
	fmt.Println("deadlock:", errors.Is(transfer(ctx, "a", "a"), holdfast.ErrDeadlock))
	// Output:
	// moved from b to a
	// error: <nil>
	// deadlock: true
}
