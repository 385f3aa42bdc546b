package holdfast_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast"
)

func begin(ctx context.Context, key string) (owner string, err error) {
	lock, err := locker.Acquire(ctx, key, holdfast.WithTTL(5*time.Minute)) // for the way to the other process
	if err != nil {
		return "", err
	}
	return lock.Owner(), lock.Detach()
}

func finish(ctx context.Context, key, owner string) (err error) {
	lock, err := locker.Attach(ctx, key, owner)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Release()) }()
	return ship(lock.Context(), key)
}

func ExampleLock_Detach() {
	startService()
	defer locker.Close()
	owner, err := begin(ctx, "7")
	if err != nil {
		fmt.Println(err)
		return
	}
	_, err = locker.TryAcquire(ctx, "7")
	fmt.Println("free meanwhile:", !errors.Is(err, holdfast.ErrNotAcquired))
	fmt.Println("error:", finish(ctx, "7", owner))
	// Output:
	// free meanwhile: false
	// shipped order 7
	// error: <nil>
}
