// Command cron runs a scheduled job on three replicas, whose timers fire at different moments.
// Each planned time succeeds once all the same. The first run of the last one fails, and a later
// replica makes up for it.
//
// It runs on an embedded miniredis, or on the server that REDIS_URL names. It exits with 1 if a step
// does not go as told.
package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
)

const (
	period = time.Second // short, so that the program is
	ticks  = 3
)

var errPrinter = errors.New("the printer is out of paper")

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx); err != nil {
		fmt.Fprintln(os.Stderr, "cron:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	m := miniredis.NewMiniRedis()
	defer m.Close()
	options := &redis.Options{Addr: "127.0.0.1:0", Dialer: func(context.Context, string, string) (net.Conn, error) { return m.Dial() }}
	if url := os.Getenv("REDIS_URL"); url != "" {
		var err error
		if options, err = redis.ParseURL(url); err != nil {
			return err
		}
	}
	j := &job{start: schedule{}.Next(time.Now())}
	lateness := []time.Duration{0, period / 10, period / 5}
	errs := make([]error, len(lateness))
	var wg sync.WaitGroup
	for i, late := range lateness {
		wg.Go(func() { errs[i] = j.replica(ctx, *options, fmt.Sprint("replica-", i+1), late) }) // ends with the last tick
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	for tick := range ticks {
		if n := j.reports[tick].Load(); n != 1 {
			return fmt.Errorf("tick %d has %d reports", tick, n)
		}
	}
	fmt.Println("each tick has one report")
	return nil
}

// schedule plans each multiple of the period. A service would parse a cron expression.
type schedule struct{}

func (schedule) Next(t time.Time) time.Time { return t.Truncate(period).Add(period) }

// job is what the runs have done.
type job struct {
	start   time.Time
	failed  atomic.Bool
	reports [ticks]atomic.Int32
}

// replica stands for a process: it has a client, a Locker and a timer of its own.
func (j *job) replica(ctx context.Context, options redis.Options, name string, late time.Duration) error {
	client := redis.NewClient(&options)
	defer client.Close()
	locker, err := holdfast.New(client, holdfast.WithHolder(name))
	if err != nil {
		return err
	}
	defer locker.Close()
	for tick := range ticks {
		planned := j.start.Add(time.Duration(tick) * period)
		select {
		case <-time.After(time.Until(planned.Add(late))):
		case <-ctx.Done():
			return ctx.Err()
		}
		err := locker.Do(ctx, "example:report", j.report, holdfast.OnSchedule(schedule{}))
		outcome := "wrote the report"
		switch {
		case errors.Is(err, holdfast.ErrTickSkipped):
			outcome = "skipped"
		case errors.Is(err, errPrinter):
			outcome = "failed: " + err.Error()
		case err != nil:
			return err
		}
		fmt.Printf("%5.2fs  %s  tick %d: %s\n", time.Since(j.start).Seconds(), name, tick, outcome)
	}
	return nil
}

func (j *job) report(ctx context.Context) error {
	tick := int(holdfast.TickFrom(ctx).Sub(j.start) / period)
	if tick < 0 || tick >= ticks {
		return errors.New("the clock of the server differs from that of this machine")
	}
	if tick == ticks-1 && !j.failed.Swap(true) {
		return errPrinter
	}
	j.reports[tick].Add(1)
	return nil
}
