// Command quickstart shows the life of a lock that is lost. Two workers want the
// same lock. The first one is cut off from Redis while it works: its renewals do
// not arrive, its context ends before the lease can, and the second one takes
// over. The first one's late write is refused by its own check.
//
// It runs on an embedded miniredis, or on the server that REDIS_URL names, such
// as redis://localhost:6379/0. It exits with 1 if a step does not go as told.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
)

// ttl is the lease. It is short, so that the program is; services use 10 to 60 s.
const ttl = time.Second

var start = time.Now()

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	options, err := server()
	if err == nil {
		err = run(ctx, options)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "quickstart:", err)
		os.Exit(1)
	}
}

// say prints a step with the time since the start.
func say(format string, args ...any) {
	fmt.Printf("%5.2fs  %s\n", time.Since(start).Seconds(), fmt.Sprintf(format, args...))
}

func run(ctx context.Context, options redis.Options) error {
	// Each worker stands for a process: a client and a Locker of its own.
	network := &cable{mended: make(chan struct{})}
	first, err := newWorker("first", options, network)
	if err != nil {
		return err
	}
	defer first.close()
	second, err := newWorker("second", options, &cable{})
	if err != nil {
		return err
	}
	defer second.close()

	r := &report{}
	lock, err := first.locker.Acquire(ctx, "report", holdfast.WithCancelDelay(0)) // The program's time limit also ends the work.
	if err != nil {
		return err
	}
	defer lock.Release()
	say("first:  has the lock, valid for %v: the lease less drift and margin", time.Until(lock.ValidUntil()).Round(10*time.Millisecond))
	if err := r.write(lock, "first"); err != nil {
		return err
	}
	say("first:  wrote the report")

	var next *holdfast.Lock
	takeover := make(chan error, 1)
	go func() { // ends with ctx at the latest
		var err error
		next, err = second.takeOver(ctx, r, lock)
		takeover <- err
	}()

	if err := lose(lock, network); err != nil {
		return err
	}
	if err := <-takeover; err != nil {
		return err
	}
	defer next.Release()
	close(network.mended)
	say("first:  is back, and does not know what happened meanwhile")
	return comeBack(lock, next, r)
}

// lose lets the watchdog renew the lock for a while, cuts the network, and waits
// for the end of the lock's context.
func lose(lock *holdfast.Lock, network *cable) error {
	time.Sleep(3 * ttl / 2)
	if err := lock.Err(); err != nil {
		return fmt.Errorf("the lock was not renewed: %w", err)
	}
	say("first:  still has it after one and a half leases: the watchdog renews")

	network.cut.Store(true)
	say("first:  is cut off from Redis, renewals hang")
	cut := time.Now()
	<-lock.Context().Done()
	cause := context.Cause(lock.Context())
	if !errors.Is(cause, holdfast.ErrLost) {
		return fmt.Errorf("want the lock lost, got: %w", cause)
	}
	say("first:  its context is cancelled %v after the cut (the lease is %v)",
		time.Since(cut).Round(10*time.Millisecond), ttl)
	say("first:  the cause: %v", cause)
	return nil
}

// takeOver waits for the lock and writes. Unless it fails, the caller must release the lock.
func (w *worker) takeOver(ctx context.Context, r *report, other *holdfast.Lock) (*holdfast.Lock, error) {
	say("second: waits for the lock")
	lock, err := w.locker.Acquire(ctx, "report", holdfast.WithWait(8*time.Second))
	if err != nil {
		return nil, err
	}
	if other.Context().Err() == nil {
		return nil, errors.Join(errors.New("two workers hold the lock"), lock.Release())
	}
	say("second: has the lock; the first one's context had ended before")
	if err := r.write(lock, "second"); err != nil {
		return nil, errors.Join(err, lock.Release())
	}
	say("second: wrote the report")
	return lock, nil
}

// comeBack is what the first worker does when it goes on: it checks, it does not
// write, and it learns at Release that somebody else has the lock.
func comeBack(lock, next *holdfast.Lock, r *report) error {
	err := r.write(lock, "first")
	if !errors.Is(err, holdfast.ErrLost) {
		return fmt.Errorf("want the late write refused, got: %w", err)
	}
	say("first:  its late write is refused by lock.Err()")

	if err = lock.Release(); !errors.Is(err, holdfast.ErrLost) {
		return fmt.Errorf("want ErrLost from Release, got: %w", err)
	}
	say("first:  Release tells it too: %v", err)

	if err := next.Release(); err != nil {
		return fmt.Errorf("release of the second worker: %w", err)
	}
	say("second: released the lock, which was its own until then")
	if got := r.text(); got != "first, second" {
		return fmt.Errorf("want the report by first, second; it is by %s", got)
	}
	say("the report was written by: %s; the late write of the first is not in it", r.text())
	return nil
}

// report is what the lock protects.
type report struct {
	mu sync.Mutex
	by []string
}

// write asks lock.Err before it writes. It takes no network, and is right even in
// a process that was stopped. What it cannot close is a pause after it and before
// the write: a resource closes that by checking fencing tokens (WithFencing).
func (r *report) write(lock *holdfast.Lock, by string) error {
	if err := lock.Err(); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.by = append(r.by, by)
	return nil
}

func (r *report) text() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.by, ", ")
}

// worker has a client and a Locker.
type worker struct {
	client *redis.Client
	locker *holdfast.Locker
}

func newWorker(name string, o redis.Options, network *cable) (*worker, error) {
	client := redis.NewClient(&o)
	client.AddHook(network)
	locker, err := holdfast.New(client,
		holdfast.WithTTL(ttl), holdfast.WithHolder(name), holdfast.WithPrefix("quickstart:"),
		// By default losses are also logged; here each step is printed anyway.
		holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return &worker{client: client, locker: locker}, nil
}

// close ends the Locker before the client: the Locker still releases with it.
func (w *worker) close() {
	if err := errors.Join(w.locker.Close(), w.client.Close()); err != nil {
		fmt.Fprintln(os.Stderr, "quickstart: close:", err)
	}
}

// server returns the options of a client, and starts an embedded server if need be. That runs until the process exits.
func server() (o redis.Options, err error) {
	if url := os.Getenv("REDIS_URL"); url != "" {
		parsed, err := redis.ParseURL(url)
		if err != nil {
			return o, err
		}
		say("server: %s", parsed.Addr)
		return *parsed, nil
	}
	m, err := miniredis.Run()
	if err != nil {
		return o, err
	}
	m.ClockTTL(true) // its keys expire as those of a real server do
	say("server: miniredis in this process")
	return redis.Options{Addr: m.Addr()}, nil
}

// cable is the network of one client, as a hook: while it is cut, commands wait
// for an answer that does not come.
type cable struct {
	cut    atomic.Bool
	mended chan struct{} // closed when the cut is over
}

// pass waits while the cable is cut.
func (c *cable) pass(ctx context.Context) error {
	if !c.cut.Load() {
		return nil
	}
	select {
	case <-c.mended:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// DialHook lets connections be made: the commands on them are what is cut.
func (c *cable) DialHook(next redis.DialHook) redis.DialHook { return next }

// ProcessHook holds up single commands.
func (c *cable) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		if err := c.pass(ctx); err != nil {
			cmd.SetErr(err)
			return err
		}
		return next(ctx, cmd)
	}
}

// ProcessPipelineHook holds up pipelines.
func (c *cable) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if err := c.pass(ctx); err != nil {
			return err
		}
		return next(ctx, cmds)
	}
}
