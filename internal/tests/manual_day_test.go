package tests_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// These tests run the recipes of manual_code_test.go on virtual time, for a day with an outage at noon. They set
// that file's variables, so none of them is parallel.

type recipeWork = func(context.Context) error

var discardLogs = holdfast.WithLogger(slog.New(slog.DiscardHandler))

// aDay runs f in a bubble whose server is silent from 12:00 to 12:10.
func aDay(t *testing.T, f func(t *testing.T, server *holdfasttest.Server)) {
	redistest.NoServer(t)
	oldShip, oldExport, oldMove := ship, export, move
	defer func() { ship, export, move = oldShip, oldExport, oldMove }()
	synctest.Test(t, func(t *testing.T) {
		var server *holdfasttest.Server
		locker, server = holdfasttest.New(discardLogs)
		defer locker.Close()
		defer time.AfterFunc(12*time.Hour, server.Hang).Stop()
		defer time.AfterFunc(12*time.Hour+10*time.Minute, server.Answer).Stop()
		f(t, server)
	})
}

func skipIfShort(t *testing.T) {
	if testing.Short() {
		t.Skip("a day of renewals takes seconds: not with -short")
	}
}

// sinceMidnight returns the age of the bubble.
func sinceMidnight() time.Duration { return time.Since(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)) }

func sleepUnder(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func TestRecipesForADay(t *testing.T) {
	skipIfShort(t)
	gate, err := fencing.NewGate()
	require.NoError(t, err)
	for name, c := range map[string]struct {
		callers, holders int32
		hold             time.Duration
		call             func(ctx context.Context, caller int32, work recipeWork) error
	}{
		"export": {2, 1, 90 * time.Minute, func(ctx context.Context, _ int32, _ recipeWork) error { return exportOrders(ctx, []string{"1"}) }},
		"nested": {2, 1, 5 * time.Minute, func(ctx context.Context, i int32, _ recipeWork) error {
			return transfer(ctx, fmt.Sprint(i), fmt.Sprint(1-i))
		}},
		"several keys": {2, 1, 5 * time.Minute, func(ctx context.Context, i int32, _ recipeWork) error {
			return pay(ctx, fmt.Sprint(i), fmt.Sprint(1-i))
		}},
		"tokens of several keys": {2, 1, 5 * time.Minute, func(ctx context.Context, _ int32, work recipeWork) error {
			return updateAll(ctx, []string{"a"}, func(ctx context.Context, _ string) error { return work(ctx) })
		}},
		"limit":   {21, 20, 7 * time.Minute, func(ctx context.Context, _ int32, work recipeWork) error { return callAPI(ctx, work) }},
		"shards":  {9, 8, 7 * time.Minute, func(ctx context.Context, _ int32, work recipeWork) error { return writeShard(ctx, gate, work) }},
		"readers": {3, 3, 5 * time.Minute, func(ctx context.Context, _ int32, work recipeWork) error { return readCatalogue(ctx, work) }},
	} {
		t.Run(name, func(t *testing.T) {
			aDay(t, func(t *testing.T, _ *holdfasttest.Server) {
				var mu sync.Mutex
				var inside, most, lost, doneLate int32
				locked := func(f func()) {
					mu.Lock()
					defer mu.Unlock()
					f()
				}
				work := func(ctx context.Context) error {
					locked(func() { inside++; most = max(most, inside) })
					defer locked(func() { inside-- })
					end := sinceMidnight() + c.hold
					if (end - 12*time.Hour).Abs() < time.Minute { // so that the outage finds work in progress
						end = 12*time.Hour + time.Minute
					}
					return sleepUnder(ctx, end-sinceMidnight())
				}
				export = func(ctx context.Context, _ string) error { return work(ctx) }
				move = func(ctx context.Context, _, _ string) error { return work(ctx) }

				var callers sync.WaitGroup
				for i := range c.callers {
					callers.Go(func() {
						for time.Sleep(2 * time.Minute); sinceMidnight() < 24*time.Hour; time.Sleep(7 * time.Second) {
							err := c.call(t.Context(), i, work)
							now := sinceMidnight()
							inOutage := now >= 12*time.Hour && now < 12*time.Hour+11*time.Minute
							switch {
							case err == nil && now > 23*time.Hour:
								locked(func() { doneLate++ })
							case errors.Is(err, holdfast.ErrLost) && inOutage:
								locked(func() { lost++ })
							case errors.Is(err, holdfast.ErrUnavailable) && inOutage:
							case err != nil:
								assert.ErrorIs(t, err, holdfast.ErrNotAcquired, "at %v", now)
							}
						}
					})
				}
				callers.Wait()
				require.Equal(t, c.holders, most, "holders at once")
				require.NotZero(t, lost, "the outage stops the work")
				require.NotZero(t, doneLate, "the work resumes")
			})
		})
	}
}

// A key gets 2 or 10 times the requests that it can serve, and callers give up after 2 s. The README's handler relies on
// Redis to recognize the rush, so its count begins after that.
func TestManualHandlersInARush(t *testing.T) {
	const rush = 20 * time.Second
	for name, c := range map[string]struct {
		holders    int
		hold       time.Duration
		countsFrom time.Duration
		call       func(context.Context, recipeWork)
	}{
		"README": {1, 100 * time.Millisecond, 8 * time.Second, func(ctx context.Context, _ recipeWork) {
			shipOrder(httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, http.MethodPost, "/", nil))
		}},
		"several keys": {1, 100 * time.Millisecond, 0, func(ctx context.Context, _ recipeWork) { _ = pay(ctx, "a", "b") }},
		"limit":        {20, 500 * time.Millisecond, 0, func(ctx context.Context, work recipeWork) { _ = callAPI(ctx, work) }},
	} {
		for _, load := range []int{2, 10} {
			t.Run(fmt.Sprint(name, "/", load), func(t *testing.T) {
				aDay(t, func(t *testing.T, _ *holdfasttest.Server) {
					if c.countsFrom > 0 {
						network := faultproxy.NewMemory()
						memredis.Miniredis(t, network, "127.0.0.1:1")
						var err error
						locker, err = holdfast.New(memredis.Client(t, network, "127.0.0.1:1"), discardLogs)
						require.NoError(t, err)
						defer locker.Close()
					}
					var served atomic.Int32
					type callerKey struct{}
					work := func(ctx context.Context) error {
						err := sleepUnder(ctx, c.hold)
						caller, _ := ctx.Value(callerKey{}).(context.Context)
						inTime := caller.Err() == nil && sinceMidnight() >= c.countsFrom && sinceMidnight() <= rush
						if err == nil && inTime {
							served.Add(1)
						}
						return err
					}
					ship = func(ctx context.Context, _ string) error { return work(ctx) }
					move = func(ctx context.Context, _, _ string) error { return work(ctx) }

					possible := c.holders * int(rush/c.hold)

					// With round intervals, each timeout would come in the same nanosecond as a release, and the scheduler would
					// decide whether any waiter times out at all.
					interval := rush/time.Duration(load*possible) - time.Nanosecond
					var callers sync.WaitGroup
					for range load * possible {
						callers.Go(func() {
							ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
							defer cancel()
							c.call(context.WithValue(ctx, callerKey{}, ctx), work)
						})
						time.Sleep(interval)
					}
					callers.Wait()
					require.GreaterOrEqual(t, int(served.Load()), c.holders*int((rush-c.countsFrom)/c.hold)*9/10)
				})
			})
		}
	}
}

// The caller leaves during a slow write. Each recipe lets the write finish under the lock.
func TestManualFinishesWrites(t *testing.T) {
	gate, err := fencing.NewGate()
	require.NoError(t, err)
	for name, call := range map[string]func(context.Context, recipeWork) error{
		"callAPI":      callAPI,
		"sendMail":     sendMail,
		"exportOrders": func(ctx context.Context, _ recipeWork) error { return exportOrders(ctx, []string{"1"}) },
		"transfer":     func(ctx context.Context, _ recipeWork) error { return transfer(ctx, "a", "b") },
		"pay":          func(ctx context.Context, _ recipeWork) error { return pay(ctx, "a", "b") },
		"writeShard":   func(ctx context.Context, write recipeWork) error { return writeShard(ctx, gate, write) },
		"forTenant":    func(ctx context.Context, write recipeWork) error { return forTenant(ctx, locker, "a", "1", write) },
		"remind":       func(ctx context.Context, write recipeWork) error { return remind(ctx, locker, write) },
		"runWithDelay": func(ctx context.Context, write recipeWork) error { return runWithDelay(ctx, locker, write) },
		"runCatalogJob": func(ctx context.Context, write recipeWork) error {
			return runCatalogJob(ctx, locker, "import", everyHour{}, write)
		},
		"runUnique": func(ctx context.Context, write recipeWork) error {
			return enqueueUnique(ctx, locker, "sync", func(owner string) error { return runUnique(ctx, locker, "sync", owner, write) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			aDay(t, func(t *testing.T, _ *holdfasttest.Server) {
				write := func(ctx context.Context) error { return sleepUnder(ctx, 9*time.Second) }
				export = func(ctx context.Context, _ string) error { return write(ctx) }
				move = func(ctx context.Context, _, _ string) error { return write(ctx) }
				leaving, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				require.NoError(t, call(leaving, write))
				require.Error(t, leaving.Err(), "the write has outlasted its caller")
			})
		})
	}
}

// A stream outlasts the default maximum hold, ends with its client, and leaves its key free.
func TestManualStreamEndsWithItsClient(t *testing.T) {
	aDay(t, func(t *testing.T, server *holdfasttest.Server) {
		client, hangUp := context.WithCancel(t.Context())
		time.AfterFunc(time.Hour, hangUp)
		request := httptest.NewRequestWithContext(client, http.MethodGet, "/", nil)
		err := streamEvents(request, func(ctx context.Context) error { return sleepUnder(ctx, 2*time.Hour) })
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, time.Hour, sinceMidnight())
		require.Empty(t, server.Locks())
	})
}

func TestRateForADay(t *testing.T) {
	aDay(t, func(t *testing.T, _ *holdfasttest.Server) {
		var sent []time.Duration
		for sinceMidnight() < 24*time.Hour {
			for range 90 { // a burst of three minutes
				_ = sendMail(t.Context(), func(context.Context) error { sent = append(sent, sinceMidnight()); return nil })
				time.Sleep(2 * time.Second)
			}
			time.Sleep(27 * time.Minute)
		}
		require.Greater(t, len(sent), 46*55)
		for i := 20; i < len(sent); i++ {
			require.GreaterOrEqual(t, sent[i]-sent[i-20], time.Minute)
		}
	})
}

// Only the outage ends a term, and a follower knows the leader's address before, during and after it.
func TestLeaderForADay(t *testing.T) {
	skipIfShort(t)
	aDay(t, func(t *testing.T, _ *holdfasttest.Server) {
		stop, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
		defer cancel()
		var terms, leading atomic.Int32
		var address atomic.Pointer[string]
		var wg sync.WaitGroup
		wg.Go(func() { followScheduler(stop, func(a string) { address.Store(&a) }) })
		for range 2 {
			wg.Go(func() {
				assert.ErrorIs(t, runScheduler(stop, func(ctx context.Context) error {
					terms.Add(1)
					assert.EqualValues(t, 1, leading.Add(1))
					defer leading.Add(-1)
					<-ctx.Done()
					return ctx.Err()
				}), context.DeadlineExceeded)
			})
		}
		for _, c := range []struct {
			at    time.Duration
			terms int32
		}{{11 * time.Hour, 1}, {12*time.Hour + 5*time.Minute, 1}, {22 * time.Hour, 2}} {
			time.Sleep(c.at - sinceMidnight())
			require.Equal(t, c.terms, terms.Load())
			require.Equal(t, "10.0.0.7:8080", *address.Load())
		}
		wg.Wait()
	})
}

// The workers wait through the outage, and at the end finish the jobs that they have begun.
func TestWorkersForADay(t *testing.T) {
	aDay(t, func(t *testing.T, server *holdfasttest.Server) {
		var shipped atomic.Int32
		ship = func(ctx context.Context, _ string) error {
			err := sleepUnder(ctx, 10*time.Second)
			if err == nil {
				shipped.Add(1)
			}
			return err
		}
		stop, cancel := context.WithCancel(t.Context())
		orders := make(chan string)
		defer close(orders)
		ended := make(chan error)
		go func() { ended <- runWorkers(stop, orders) }()
		for i := range 24 * 12 {
			time.Sleep(5*time.Minute + time.Second)
			orders <- fmt.Sprint(i)
		}
		time.Sleep(time.Second)
		cancel()
		require.NoError(t, <-ended)
		require.EqualValues(t, 24*12, shipped.Load())
		require.Empty(t, server.Locks())
	})
}

// prolong extends a detached lock as the manual says.
func prolong(ctx context.Context, key, owner string) (newOwner string, err error) {
	lock, err := locker.Attach(ctx, key, owner, holdfast.WithTTL(5*time.Minute))
	if err != nil {
		return "", err
	}
	return lock.Owner(), lock.Detach()
}

func TestDetachedForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := memredis.NewMiniredis(t)
		client := redis.NewClient(&redis.Options{
			Addr: "127.0.0.1:1", Dialer: func(context.Context, string, string) (net.Conn, error) { return server.Dial() },
		})
		defer time.Sleep(time.Minute) // in which go-redis ends its goroutines
		defer client.Close()
		var err error
		locker, err = holdfast.New(client, discardLogs)
		require.NoError(t, err)
		defer locker.Close()

		first, err := begin(ctx, "7")
		require.NoError(t, err)
		owner := first
		for sinceMidnight() < 24*time.Hour {
			time.Sleep(290 * time.Second)
			owner, err = prolong(ctx, "7", owner)
			require.NoError(t, err)
		}
		_, err = begin(ctx, "7")
		require.ErrorIs(t, err, holdfast.ErrNotAcquired)
		require.ErrorIs(t, finish(ctx, "7", first), holdfast.ErrNotAcquired, "an outdated owner value")

		server.SetError("LOADING Redis is loading the dataset in memory")
		require.ErrorIs(t, finish(ctx, "7", owner), holdfast.ErrUnavailable)
		time.Sleep(time.Minute)
		server.SetError("")
		require.NoError(t, finish(ctx, "7", owner))

		owner, err = begin(ctx, "7")
		require.NoError(t, err)
		time.Sleep(6 * time.Minute)
		require.ErrorIs(t, finish(ctx, "7", owner), holdfast.ErrNotAcquired, "it has expired")
	})
}
