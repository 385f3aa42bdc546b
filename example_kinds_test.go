package holdfast_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

// step returns a function that stands for some work.
func step(text string) func(context.Context) error {
	return func(ctx context.Context) error {
		fmt.Println(text)
		return ctx.Err()
	}
}

func callAPI(ctx context.Context, call func(context.Context) error) error {
	return locker.Do(ctx, "api:payments", call, holdfast.WithLimit(20), holdfast.WithWait(5*time.Second))
}

func ExampleWithLimit() {
	startService()
	defer locker.Close()
	fmt.Println("error:", callAPI(ctx, func(ctx context.Context) error {
		fmt.Println("slot", holdfast.LockFrom(ctx).Slot())
		return nil
	}))
	// Output:
	// slot 0
	// error: <nil>
}

func sendMail(ctx context.Context, send func(context.Context) error) error {
	return locker.Do(ctx, "mail", send, holdfast.WithLimit(20), holdfast.WithMinHold(time.Minute), holdfast.WithWait(0))
}

func ExampleWithMinHold() {
	startService()
	defer locker.Close()
	sent := 0
	var err error
	for range 21 {
		err = sendMail(ctx, func(context.Context) error { sent++; return nil })
	}
	fmt.Println(sent, "sent, then refused:", errors.Is(err, holdfast.ErrNotAcquired))
	// Output: 20 sent, then refused: true
}

func writeShard(ctx context.Context, gate *fencing.Gate, write func(context.Context) error) error {
	return locker.Do(ctx, "shards", func(ctx context.Context) error {
		lock := holdfast.LockFrom(ctx)
		return gate.Do(ctx, fmt.Sprint("shard:", lock.Slot()), lock.Token(), write) // a mark for each slot
	}, holdfast.WithLimit(8), holdfast.WithFencing())
}

func ExampleLock_Slot() {
	startService()
	defer locker.Close()
	gate, _ := fencing.NewGate() // only options can be refused
	fmt.Println("error:", writeShard(ctx, gate, step("wrote the shard")))
	// Output:
	// wrote the shard
	// error: <nil>
}

func readCatalogue(ctx context.Context, read func(context.Context) error) error {
	return locker.Do(ctx, "catalogue", read, holdfast.Shared())
}

func ExampleShared() {
	startService()
	defer locker.Close()
	fmt.Println("error:", readCatalogue(ctx, func(context.Context) error {
		return readCatalogue(context.Background(), step("a second reader is in"))
	}))
	// Output:
	// a second reader is in
	// error: <nil>
}

func rebuildCatalogue(ctx context.Context, write, read func(context.Context) error) error {
	return locker.Do(ctx, "catalogue", func(ctx context.Context) error {
		if err := write(ctx); err != nil {
			return err
		}
		if err := holdfast.LockFrom(ctx).Share(ctx); err != nil {
			return err
		}
		return read(ctx) // beside other readers, and no writer came in between
	})
}

func ExampleLock_Share() {
	startService()
	defer locker.Close()
	fmt.Println("error:", rebuildCatalogue(ctx, step("wrote"), step("read")))
	// Output:
	// wrote
	// read
	// error: <nil>
}

func pay(ctx context.Context, from, to string) error {
	return locker.DoAll(ctx, []string{"account:" + from, "account:" + to}, func(ctx context.Context) error {
		return move(ctx, from, to) // ctx is cancelled if either lock is lost
	}, holdfast.WithWait(5*time.Second))
}

func ExampleLocker_DoAll() {
	startService()
	defer locker.Close()
	fmt.Println("error:", pay(ctx, "7", "3"))
	// Output:
	// moved from 7 to 3
	// error: <nil>
}

func updateAll(ctx context.Context, keys []string, update func(ctx context.Context, key string) error) (err error) {
	locks, err := locker.AcquireAll(ctx, keys, holdfast.WithFencing())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, locks.Release()) }()
	for _, lock := range locks.All() {
		if err := update(fencing.WithClaim(locks.Context(), lock.Claim()), lock.Key()); err != nil {
			return err
		}
	}
	return nil
}

func ExampleLocker_AcquireAll() {
	startService()
	defer locker.Close()
	fmt.Println("error:", updateAll(ctx, []string{"shelf:2", "shelf:1", "shelf:2"}, func(ctx context.Context, key string) error {
		_, fenced := fencing.FromContext(ctx)
		fmt.Println(key, "has a token:", fenced)
		return nil
	}))
	// Output:
	// shelf:1 has a token: true
	// shelf:2 has a token: true
	// error: <nil>
}

func runScheduler(ctx context.Context, schedule func(context.Context) error) error {
	return locker.Lead(ctx, "scheduler", schedule, holdfast.WithAnnounce("10.0.0.7:8080"))
}

func followScheduler(ctx context.Context, routeTo func(address string)) {
	for leader, err := range locker.Leaders(ctx, "scheduler") {
		if err == nil || errors.Is(err, holdfast.ErrNotHeld) { // else keep the last address
			routeTo(leader.Announcement) // "" while nobody leads
		}
	}
}

func ExampleLocker_Lead() {
	startService()
	defer locker.Close()
	fmt.Println("error:", runScheduler(ctx, func(ctx context.Context) error {
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		followScheduler(ctx, func(address string) { fmt.Println("the leader is at", address); stop() })
		return nil
	}))
	// Output:
	// the leader is at 10.0.0.7:8080
	// error: <nil>
}
