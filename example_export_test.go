package holdfast_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast"
)

// export writes one order. It stands for any step of a longer job.
func export(ctx context.Context, order string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	fmt.Println("exported order", order)
	return nil
}

func exportOrders(ctx context.Context, orders []string) (err error) {
	lock, err := locker.Acquire(ctx, "export", holdfast.WithWait(10*time.Second))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Release()) }()

	for _, order := range orders {
		if err := lock.Err(); err != nil {
			return err // the lock is lost: write nothing more
		}
		if err := export(lock.Context(), order); err != nil {
			return err
		}
	}
	return nil
}

func Example_acquire() {
	startService()
	defer locker.Close()
	fmt.Println("error:", exportOrders(ctx, []string{"1", "2"}))
	// Output:
	// exported order 1
	// exported order 2
	// error: <nil>
}
