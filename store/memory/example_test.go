package memory_test

import (
	"context"
	"fmt"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/memory"
)

// A service that can run without Redis chooses its Locker at the start, and has one code path after that.
func ExampleNew() {
	var client *redis.Client // nil: this installation has no Redis

	options := []holdfast.Option{holdfast.WithPrefix("lock:"), holdfast.WithFencing(), holdfast.WithInspect()}
	var locker *holdfast.Locker
	var err error
	if client != nil {
		locker, err = holdfast.New(client, options...)
	} else {
		locker, err = memory.New(options...)
	}
	if err != nil {
		fmt.Println(err)
		return
	}
	defer locker.Close()

	fmt.Println(locker.Do(context.Background(), "order:1", func(context.Context) error {
		fmt.Println("shipping order 1")
		return nil
	}))
	// Output:
	// shipping order 1
	// <nil>
}
