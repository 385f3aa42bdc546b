package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/redlock"
)

// The most that ten times the size may multiply a cost by.
const (
	singleOperation = 2
	wholeJob        = 12
)

// growth is a row of the table of growth. Its Lockers run in this process.
type growth struct {
	name    string
	size    int // the usual one
	most    float64
	measure func(t *trial, n int) time.Duration
}

var growths = []growth{
	{"acquire and release the last of n places", 100, singleOperation, cycleOfPlace},
	{"acquire and release beside n readers", 1000, singleOperation, cycleOfReader},
	{"a refusal by `WithMaxWaiters(n)`", 100, singleOperation, refusalOfWaiter},
	{"a look for deadlocks behind n places", 100, singleOperation, lookForDeadlocks},
	{"lock one of n keys again under `DoAll`", 1000, singleOperation, nestedUnderAll},
	{"extend one of n places on a majority of three", 100, singleOperation, extendOnMajority},
	{"admit n waiting readers", 1000, wholeJob, admission},
	{"`DoAll` of n keys", 2000, wholeJob, doAll},
	{"`ReleaseHolder` of n places", 100, wholeJob, releaseHolder},
	{"the longest wait of a `PING` while n readers are admitted", 1000, 0, pingDuringAdmission},
}

// growthTable measures each row at its usual size and at ten times that, and returns the medians as Markdown.
func (b *bench) growthTable(ctx context.Context, rounds int) (string, error) {
	var text strings.Builder
	text.WriteString("\n| Growth: processor time of client and servers | n | At n, ms | At 10 n, ms | Ratio | Target | |\n|---|--:|--:|--:|--:|--:|---|\n")
	for _, g := range growths {
		var medians [2]float64
		for i, n := range []int{g.size, 10 * g.size} {
			costs := make([]time.Duration, rounds)
			for round := range costs {
				err := b.trial(ctx, func(t *trial) {
					t.addServer(0)
					costs[round] = g.measure(t, n)
				})
				if err != nil {
					return "", fmt.Errorf("%s: %w", g.name, err)
				}
			}
			slices.Sort(costs)
			medians[i] = costs[rounds/2].Seconds() * 1000
		}
		ratio, verdict := medians[1]/medians[0], "|"
		switch {
		case g.most == 0:
		case ratio <= g.most:
			verdict = fmt.Sprintf("≤ %v | met", g.most)
		default:
			verdict = fmt.Sprintf("≤ %v | missed", g.most)
		}
		fmt.Fprintf(&text, "| %s | %d | %.3f | %.3f | %.1f | %s |\n", g.name, g.size, medians[0], medians[1], ratio, verdict)
		fmt.Fprintf(b.progress, "growth: %s\n", g.name)
	}
	return text.String(), nil
}

// locker returns a Locker on the trial's server, or on a majority if it has several. Its leases outlast the trial.
func (t *trial) locker(opts ...holdfast.Option) *holdfast.Locker {
	var all []redis.UniversalClient
	for _, s := range t.servers {
		all = append(all, s.Client())
	}
	opts = append(opts, holdfast.WithTTL(time.Hour), holdfast.WithMargin(time.Millisecond), holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	var l *holdfast.Locker
	var err error
	if len(all) == 1 {
		l, err = holdfast.New(all[0], opts...)
	} else {
		l, err = redlock.New(all, append(opts, redlock.WithDurableInstances())...)
	}
	harness.Must(t, err)
	t.Cleanup(func() { _ = l.Close() }) // the servers end with the trial
	return l
}

// cost returns the mean processor time that this process and the servers spend on a call of fn.
func (t *trial) cost(calls int, fn func() error) time.Duration {
	servers, own := t.usage().cpu, cpuTime()
	for range calls {
		harness.Must(t, fn())
	}
	spent := time.Duration(cpuTime() - own)
	return (spent + t.usage().cpu - servers) / time.Duration(calls)
}

// fill takes the key "k" n times, and returns when the Locker has subscribed and checked its locks.
func (t *trial) fill(l *holdfast.Locker, n int, opts ...holdfast.Option) []*holdfast.Lock {
	locks := make([]*holdfast.Lock, n)
	harness.Must(t, parallel(4, n, func(i int) (err error) {
		locks[i], err = l.Acquire(context.Background(), "k", opts...)
		return err
	}))
	time.Sleep(800 * time.Millisecond)
	return locks
}

// enqueue lets n callers wait for the key "k", and returns a function that waits until all have it.
func (t *trial) enqueue(l *holdfast.Locker, n int, opts ...holdfast.Option) (wait func() error) {
	done := make(chan error, 1)
	go func() { // ends with the Locker
		done <- parallel(n, n, func(int) error {
			_, err := l.Acquire(context.Background(), "k", opts...)
			return err
		})
	}()
	redistest.Eventually(t, time.Minute, "all wait", func() bool { return t.servers[0].Admin().ZCard(t.Context(), "{k}:queue").Val() == int64(n) })
	return func() error { return <-done }
}

func noWork(context.Context) error { return nil }

func manyKeys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprint("k", i)
	}
	return keys
}

func cycleOfPlace(t *trial, n int) time.Duration {
	l := t.locker(holdfast.WithLimit(n))
	t.fill(l, n-1)
	return t.cost(500, func() error { return l.Do(t.Context(), "k", noWork) })
}

func cycleOfReader(t *trial, n int) time.Duration {
	l := t.locker(holdfast.Shared())
	t.fill(l, n)
	return t.cost(500, func() error { return l.Do(t.Context(), "k", noWork) })
}

func refusalOfWaiter(t *trial, n int) time.Duration {
	l := t.locker()
	t.fill(l, 1)
	t.enqueue(l, n)
	return t.cost(300, func() error {
		err := l.Do(t.Context(), "k", noWork, holdfast.WithMaxWaiters(n))
		if errors.Is(err, holdfast.ErrNotAcquired) {
			return nil
		}
		return fmt.Errorf("no refusal: %w", err)
	})
}

func lookForDeadlocks(t *trial, n int) time.Duration {
	const every, looks = 10 * time.Millisecond, 50
	l := t.locker(holdfast.WithDeadlockAfter(every))
	t.fill(l, n, holdfast.WithLimit(n))
	outer, err := l.Acquire(t.Context(), "outer")
	harness.Must(t, err)
	spent := t.cost(1, func() error {
		_ = l.Do(outer.Context(), "k", noWork, holdfast.WithLimit(n), holdfast.WithWait(looks*every)) // it times out
		return nil
	})
	return spent / looks
}

func nestedUnderAll(t *trial, n int) time.Duration {
	l, keys := t.locker(holdfast.Reentrant()), manyKeys(n)
	all, err := l.AcquireAll(t.Context(), keys)
	harness.Must(t, err)
	time.Sleep(800 * time.Millisecond) // see fill
	return t.cost(5000, func() error { return l.Do(all.Context(), keys[0], noWork) })
}

func extendOnMajority(t *trial, n int) time.Duration {
	t.addServer(0)
	t.addServer(0)
	locks := t.fill(t.locker(holdfast.WithLimit(n)), n*9/10)
	next := 0
	return t.cost(300, func() error {
		next++
		return locks[next%len(locks)].Extend(t.Context(), time.Hour)
	})
}

// readersWait returns a function that releases a writer, and returns when the n readers behind it have the lock.
func readersWait(t *trial, n int) (admit func() error) {
	writer, err := t.locker().Acquire(t.Context(), "k")
	harness.Must(t, err)
	wait := t.enqueue(t.locker(), n, holdfast.Shared())
	return func() error { return errors.Join(writer.Release(), wait()) }
}

func admission(t *trial, n int) time.Duration { return t.cost(1, readersWait(t, n)) }

func pingDuringAdmission(t *trial, n int) (longest time.Duration) {
	admit, client, done := readersWait(t, n), t.servers[0].Client(), make(chan error, 1)
	harness.Must(t, client.Ping(t.Context()).Err())
	go func() { done <- admit() }() // ends when all readers have the lock
	for len(done) == 0 {
		start := time.Now()
		harness.Must(t, client.Ping(t.Context()).Err())
		longest = max(longest, time.Since(start))
		time.Sleep(time.Millisecond)
	}
	harness.Must(t, <-done)
	return longest
}

func doAll(t *trial, n int) time.Duration {
	l, keys := t.locker(), manyKeys(n)
	return t.cost(3, func() error { return l.DoAll(t.Context(), keys, noWork) })
}

func releaseHolder(t *trial, n int) time.Duration {
	t.fill(t.locker(holdfast.WithHolder("pod")), n, holdfast.WithLimit(n))
	l := t.locker(holdfast.WithHolder("pod"))
	return t.cost(1, func() error {
		_, err := l.ReleaseHolder(t.Context(), "pod")
		return err
	})
}
