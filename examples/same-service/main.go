// Command same-service runs one service on any store: three instances that must not work at
// the same time, with contexts, errors and fencing tokens that are the same everywhere. Only the
// line that makes the Locker differs, see locker in foundations.go.
//
//	go run ./examples/same-service --on memory|redis|redlock|etcd|zookeeper [--at host:port,...] [--measure]
//
// Without --at memory, redis, redlock and etcd run inside this process (redis as miniredis), and
// ZooKeeper is looked for on localhost:2181. With --measure it prints what an acquisition takes. It
// exits with 1 if a step does not go as told.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
)

const (
	limit     = time.Minute
	instances = 3
)

func main() {
	on := flag.String("on", "memory", "memory, redis, redlock, etcd or zookeeper")
	at := flag.String("at", "", "addresses of servers, with commas")
	measures := flag.Bool("measure", false, "print what an acquisition takes")
	flag.Parse()
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	do := serve
	if *measures {
		do = measure
	}
	if err := run(ctx, *on, *at, do); err != nil {
		fmt.Fprintln(os.Stderr, "same-service:", err)
		os.Exit(1)
	}
}

// run opens the store for each instance, and lets do work with them.
func run(ctx context.Context, on, at string, do func(ctx context.Context, on string, lockers []*holdfast.Locker) error) (err error) {
	var f foundation
	defer f.stop()
	if err := f.open(on, at); err != nil {
		return err
	}
	var lockers []*holdfast.Locker
	for i := range instances {
		l, err := f.locker(holdfast.WithHolder(fmt.Sprint("instance-", i+1)), holdfast.WithFencing(), holdfast.WithTTL(ttl))
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, l.Close()) }()
		lockers = append(lockers, l)
	}
	return do(ctx, on, lockers)
}

// serve is the service. Nothing in it knows what the locks stand on.
func serve(ctx context.Context, on string, lockers []*holdfast.Locker) error {
	g := lockers[0].Guarantees()
	fmt.Printf("on %s: tokens grow: %v; after a failover a lock is %v; in order over all processes: %t\n", on, g.Tokens, g.Failover, g.Fair)
	var (
		wg     sync.WaitGroup
		errs   = make([]error, len(lockers))
		newest atomic.Int64 // what has been seen, as a resource would note it
	)
	for i, l := range lockers {
		wg.Go(func() { // ends with its work, or with ctx
			errs[i] = l.Do(ctx, "report", func(ctx context.Context) error {
				lock, err := l.TryAcquire(ctx, "report") // a mistake: it is ours already
				if !errors.Is(err, holdfast.ErrDeadlock) {
					return errors.Join(errors.New("a flow has taken its own lock"), err, lock.Release())
				}
				token, _ := fencing.FromContext(ctx) // which carries it to whoever writes; 0 if there is none
				if int64(token) <= newest.Swap(int64(token)) {
					return fmt.Errorf("token %d: it is not newer", token)
				}
				fmt.Printf("  instance %d builds the report, with token %d\n", i+1, token)
				return ctx.Err()
			})
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
