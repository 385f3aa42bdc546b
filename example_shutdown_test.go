package holdfast_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
)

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
