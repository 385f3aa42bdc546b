package tests_test

import (
	"context"
	"errors"
	"expvar"
	"fmt"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// This file compiles and runs the functions that the manual shows. See TestManualShowsCodeThatCompiles.

var ctx = context.Background()

// memoryRedis returns a client of a server inside this process. It keeps no
// connections, so that no goroutine is left when nobody uses it.
func memoryRedis() redis.UniversalClient {
	m := miniredis.NewMiniRedis()
	m.ClockTTL(true)
	return redis.NewClient(&redis.Options{
		Dialer:       func(context.Context, string, string) (net.Conn, error) { return m.Dial() },
		MaxIdleConns: -1, Protocol: 2, DisableIdentity: true,
	})
}

// ship stands for the work that a lock protects.
func ship(ctx context.Context, order string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	fmt.Println("shipped order", order)
	return nil
}

// locker is that of the service. One for a process is enough.
var locker *holdfast.Locker

func startService() {
	var err error
	if locker, err = holdfast.New(memoryRedis()); err != nil { // of its own: some locks stay for a while
		log.Fatal(err)
	}
}

func shipOrder(w http.ResponseWriter, r *http.Request) {
	err := locker.Do(r.Context(), "order:"+r.PathValue("id"), func(ctx context.Context) error {
		return ship(ctx, r.PathValue("id"))
	}, holdfast.WithWait(2*time.Second))
	switch {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case errors.Is(err, holdfast.ErrNotAcquired), errors.Is(err, holdfast.ErrDeadlock): // another caller holds it
		http.Error(w, "busy", http.StatusConflict)
	case errors.Is(err, holdfast.ErrUnavailable), errors.Is(err, holdfast.ErrLost), errors.Is(err, holdfast.ErrClosed):
		// The order may have been shipped nevertheless, so ship must be safe to repeat.
		http.Error(w, "try again", http.StatusServiceUnavailable)
	default:
		http.Error(w, "failed", http.StatusInternalServerError)
	}
}

func Example_handler() {
	startService()
	defer locker.Close()
	service := http.NewServeMux()
	service.HandleFunc("POST /orders/{id}/ship", shipOrder)
	order7 := func() int {
		answer := httptest.NewRecorder()
		service.ServeHTTP(answer, httptest.NewRequest(http.MethodPost, "/orders/7/ship", nil))
		return answer.Code
	}
	fmt.Println(order7())

	lock, err := locker.Acquire(ctx, "order:7") // as somebody else who ships it
	if err != nil {
		fmt.Println(err)
		return
	}
	defer lock.Release()
	fmt.Println(order7())
	// Output:
	// shipped order 7
	// 204
	// 409
}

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

func Example_detach() {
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

// move stands for work that needs two locks.
func move(ctx context.Context, from, to string) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	fmt.Println("moved from", from, "to", to)
	return nil
}

func transfer(ctx context.Context, from, to string) error {
	first, second := min(from, to), max(from, to) // the same order everywhere, so there is no deadlock
	return locker.Do(ctx, "account:"+first, func(ctx context.Context) error {
		return locker.Do(ctx, "account:"+second, func(ctx context.Context) error {
			return move(ctx, from, to)
		})
	})
}

func Example_nested() {
	startService()
	defer locker.Close()
	fmt.Println("error:", transfer(ctx, "b", "a"))
	fmt.Println("deadlock:", errors.Is(transfer(ctx, "a", "a"), holdfast.ErrDeadlock))
	// Output:
	// moved from b to a
	// error: <nil>
	// deadlock: true
}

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

func Example_withLimit() {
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

func Example_withMinHold() {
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
		return gate.Do(ctx, fmt.Sprint("shard:", lock.Slot()), lock.Token(), write) // a mark for each place
	}, holdfast.WithLimit(8), holdfast.WithFencing())
}

func Example_slot() {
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

func Example_shared() {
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

func Example_share() {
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

func Example_doAll() {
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

func Example_acquireAll() {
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

func Example_lead() {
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

// writeReport stands for a job that is to run once.
func writeReport(context.Context) error {
	fmt.Println("wrote the report")
	return nil
}

func report(ctx context.Context, planned time.Time) error {
	err := locker.Do(ctx, "report", writeReport, holdfast.ForTick(planned))
	if errors.Is(err, holdfast.ErrTickSkipped) {
		return nil // another replica writes it, or has written it
	}
	return err
}

func Example_forTick() {
	startService()
	defer locker.Close()
	planned := time.Now().Truncate(time.Hour)
	for range 3 { // replicas
		fmt.Println("error:", report(ctx, planned))
	}
	// Output:
	// wrote the report
	// error: <nil>
	// error: <nil>
	// error: <nil>
}

var locks = expvar.NewMap("locks")

var observer = holdfast.Observer{
	HoldStarted: func(ctx context.Context, e holdfast.LockEvent) context.Context {
		locks.Add("held", 1)
		return ctx
	},
	HoldEnded: func(ctx context.Context, e holdfast.HoldEnd) {
		locks.Add("held", -1)
		if errors.Is(e.Err, holdfast.ErrLost) {
			locks.Add("lost", 1)
		}
	},
}

func Example_withObserver() {
	locks.Init() // this may be the second run in one process
	locker, err := holdfast.New(memoryRedis(), holdfast.WithObserver(observer))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer locker.Close()
	err = locker.Do(ctx, "measured", func(context.Context) error {
		fmt.Println("held:", locks.Get("held"))
		return nil
	})
	fmt.Println("held:", locks.Get("held"), "error:", err)
	// Output:
	// held: 1
	// held: 0 error: <nil>
}

// runService is the whole of main, which only reports its error.
func runService() (err error) {
	stop, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	client := redis.NewClient(&redis.Options{Addr: "localhost:6379"})
	defer client.Close()
	if locker, err = holdfast.New(client, holdfast.WithPrefix("lock:"), holdfast.WithTTL(10*time.Second)); err != nil {
		return err
	}
	http.HandleFunc("POST /orders/{id}/ship", shipOrder)
	return serve(stop, &http.Server{Addr: "localhost:8080", ReadHeaderTimeout: 5 * time.Second})
}

// serve returns when stop has ended and the handlers have finished.
func serve(stop context.Context, server *http.Server) error {
	failed := make(chan error, 1)
	go func() { failed <- server.ListenAndServe() }()
	select {
	case err := <-failed:
		return errors.Join(err, locker.Close())
	case <-stop.Done():
	}
	grace, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	return errors.Join(
		server.Shutdown(grace), // waits for the handlers, which release their locks
		locker.Shutdown(grace), // waits for other holders, then releases what is left
	)
}

func runWorkers(stop context.Context, orders <-chan string) error {
	work := context.WithoutCancel(stop) // a job that has begun may finish
	for range 8 {
		go func() {
			for order := range orders {
				err := locker.Do(work, "order:"+order, func(ctx context.Context) error { return ship(ctx, order) })
				if errors.Is(err, holdfast.ErrClosed) {
					return // the order is not done: leave it unacknowledged
				} else if err != nil {
					log.Print(err)
				}
			}
		}()
	}
	<-stop.Done()
	grace, cancel := context.WithTimeout(work, 20*time.Second)
	defer cancel()
	return locker.Shutdown(grace)
}

func runLeader(stop context.Context, lead func(context.Context) error) error {
	err := locker.Lead(stop, "scheduler", lead)
	if stop.Err() != nil && !errors.Is(err, holdfast.ErrLost) {
		return nil // an ordinary end
	}
	return err
}

func Example_service() {
	if err := runService(); err != nil {
		log.Fatal(err)
	}
}

func Example_shutdown() {
	stop, cancel := context.WithCancel(ctx)
	cancel()
	orders := make(chan string)
	close(orders)
	startService()
	fmt.Println(serve(stop, &http.Server{Addr: "127.0.0.1:0", ReadHeaderTimeout: time.Second}))
	startService()
	fmt.Println(runWorkers(stop, orders))
	startService()
	fmt.Println(errors.Join(runLeader(stop, writeReport), locker.Close()))
	fmt.Println(locker.Do(ctx, "report", writeReport))
	// Output:
	// <nil>
	// <nil>
	// <nil>
	// holdfast: locker closed
}

// checkRedis refuses a server on which locks do not work, or may be lost in normal operation.
func checkRedis(ctx context.Context, client redis.UniversalClient) error {
	diagnosis, err := holdfast.Diagnose(ctx, client, holdfast.WithPrefix("lock:"))
	if err != nil {
		return err // no server could be reached
	}
	return diagnosis.Err() // what "holdfast doctor" calls bad
}

// restarted returns the Locker of a process that always has the same name, such as a pod of a
// StatefulSet, and frees the locks that it held before it was restarted.
func restarted(ctx context.Context, client redis.UniversalClient, name string) (*holdfast.Locker, error) {
	locker, err := holdfast.New(client, holdfast.WithPrefix("lock:"), holdfast.WithHolder(name))
	if err != nil {
		return nil, err
	}
	if _, err := locker.ReleaseHolder(ctx, name); err != nil {
		return nil, errors.Join(err, locker.Close())
	}
	return locker, nil
}

func TestDocsOperating(t *testing.T) {
	client := redistest.Start(t).Client()
	require.NoError(t, checkRedis(t.Context(), client))

	before, err := holdfast.New(client, holdfast.WithPrefix("lock:"), holdfast.WithHolder("billing-3"))
	require.NoError(t, err)
	defer before.Close()
	lock, err := before.Acquire(t.Context(), "order:1")
	require.NoError(t, err)

	locker, err := restarted(t.Context(), client, "billing-3")
	require.NoError(t, err)
	defer locker.Close()
	<-lock.Context().Done()
	next, err := locker.TryAcquire(t.Context(), "order:1")
	require.NoError(t, err)
	require.NoError(t, next.Release())
}

func Example_eachTick() {
	startService()
	defer locker.Close()
	err := locker.Do(ctx, "digest", writeReport, holdfast.EachTick(5*time.Minute))
	fmt.Println("error:", err)
	// Output:
	// wrote the report
	// error: <nil>
}
