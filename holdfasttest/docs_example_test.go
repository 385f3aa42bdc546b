package holdfasttest_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/redlock"
)

func TestShipGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locker, server := holdfasttest.New(holdfast.WithWait(time.Minute))
		defer locker.Close()
		other := server.Locker(holdfast.WithHolder("host-b")) // stands for another process
		defer other.Close()
		if _, err := other.Acquire(t.Context(), "order:1"); err != nil {
			t.Fatal(err)
		}
		err := ship(t.Context(), locker, "order:1") // waits for a minute, which takes no time here
		if !errors.Is(err, holdfast.ErrNotAcquired) {
			t.Errorf("shipped while host-b has the lock: %v", err)
		}
	})
}

func TestShipStopsInOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locker, server := holdfasttest.New()
		defer locker.Close()
		done := make(chan error, 1)
		go func() { done <- ship(t.Context(), locker, "order:1") }()
		synctest.Wait() // it works under its lock now
		if len(done) > 0 {
			t.Fatal("it has returned already: let the fake of the work block until its context ends")
		}
		server.Hang() // no request is answered any more, so the lease ends
		if err := <-done; !errors.Is(err, holdfast.ErrLost) {
			t.Errorf("went on without the lock: %v", err)
		}
		server.Answer()
	})
}

// newRedis returns a client of a Redis in memory.
func newRedis(t *testing.T) *redis.Client {
	server := miniredis.RunT(t)
	server.ClockTTL(true) // otherwise no lease ever ends
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func TestOnMiniredis(t *testing.T) {
	locker, err := holdfast.New(newRedis(t))
	if err != nil {
		t.Fatal(err)
	}
	defer locker.Close()
	if err := locker.Do(t.Context(), "order:1", func(ctx context.Context) error { return ctx.Err() }); err != nil {
		t.Error(err)
	}
}

func TestJobRunsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		var runs atomic.Int32
		report := func(context.Context) error { runs.Add(1); return nil }
		for range 2 { // replicas
			locker := server.Locker()
			defer locker.Close()
			go func() { _ = locker.Repeat(t.Context(), "report", holdfast.Every(time.Hour), report) }()
		}
		synctest.Sleep(3*time.Hour + time.Minute)
		if runs.Load() != 3 {
			t.Errorf("%d runs", runs.Load())
		}
	})
}

func TestLeaderStartsAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locker, server := holdfasttest.New()
		defer locker.Close()
		terms := make(chan context.Context)
		go func() {
			_ = locker.Lead(t.Context(), "scheduler", func(ctx context.Context) error { terms <- ctx; <-ctx.Done(); return ctx.Err() })
		}()
		first := <-terms
		server.Lose("scheduler")
		<-terms
		if first.Err() == nil {
			t.Error("the first term goes on")
		}
	})
}

// The manual lists these differences from one Redis.
func TestDifferencesFromRedis(t *testing.T) {
	strict := holdfast.RequireGuarantees(holdfast.Guarantees{Failover: holdfast.KeptInFailover})
	locker, _ := holdfasttest.New(strict)
	defer locker.Close()
	lock, err := locker.Acquire(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	defer lock.Release()
	_, onRedis := holdfast.New(newRedis(t), strict)
	_, diagnose := locker.Diagnose(t.Context())
	_, survey := locker.Survey()
	for name, err := range map[string]error{"on Redis": onRedis, "Diagnose": diagnose, "Survey": survey} {
		if !errors.Is(err, holdfast.ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func newMajority(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
	var clients []redis.UniversalClient
	for range 3 {
		server := miniredis.RunT(t)
		server.ClockTTL(true)
		client := redis.NewClient(&redis.Options{Addr: server.Addr()})
		t.Cleanup(func() { _ = client.Close() })
		clients = append(clients, client)
	}
	locker, err := redlock.New(clients, append(opts, redlock.WithDurableInstances())...) // They vote at once.
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = locker.Close() })
	return locker
}

func TestOptionsOfAMajority(t *testing.T) {
	opts := []holdfast.Option{redlock.WithLongestTTL(45 * time.Second), redlock.WithNodeTimeout(5 * time.Second)}
	inMemory, _ := holdfasttest.New(opts...)
	defer inMemory.Close()
	majority := newMajority(t, opts...)
	nothing := func(context.Context) error { return nil }
	for name, c := range map[string]struct {
		option     holdfast.Option
		onMajority error
	}{
		"the longest TTL": {holdfast.WithTTL(45 * time.Second), nil},
		"a longer TTL":    {holdfast.WithTTL(time.Minute), holdfast.ErrInvalid},
		"a reader":        {holdfast.Shared(), holdfast.ErrInvalid},
	} {
		if err := inMemory.Do(t.Context(), "k", nothing, c.option); err != nil {
			t.Errorf("%s in memory: %v", name, err)
		}
		if err := majority.Do(t.Context(), "k", nothing, c.option); !errors.Is(err, c.onMajority) {
			t.Errorf("%s on a majority: got %v, want %v", name, err, c.onMajority)
		}
	}
}
