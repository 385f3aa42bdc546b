package holdfast_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os/signal"
	"syscall"
	"time"

	"github.com/holdfast-go/holdfast"
)

// writeReport stands for a job that is to run once.
func writeReport(context.Context) error {
	fmt.Println("wrote the report")
	return nil
}

func report(ctx context.Context, planned time.Time) error {
	err := locker.Do(ctx, "report", writeReport, holdfast.ForTick(planned))
	if errors.Is(err, holdfast.ErrNotAcquired) {
		return nil // another replica writes it, or has written it
	}
	return err
}

func reportHourly(ctx context.Context) {
	for {
		planned := time.Now().Truncate(time.Hour).Add(time.Hour)
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Until(planned)):
		}
		if err := report(ctx, planned); err != nil {
			log.Print("report: ", err)
		}
	}
}

func Example_schedule() {
	stop, cancel := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer cancel()
	reportHourly(stop)
}

func ExampleEachTick() {
	startService()
	defer locker.Close()
	err := locker.Do(ctx, "digest", writeReport, holdfast.EachTick(5*time.Minute))
	fmt.Println("error:", err)
	// Output:
	// wrote the report
	// error: <nil>
}

func ExampleForTick() {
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
