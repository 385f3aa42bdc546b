package gocronlock_test

import (
	"context"
	"fmt"
	"time"
	_ "time/tzdata"

	"github.com/go-co-op/gocron/v2"
	"github.com/robfig/cron/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/gocronlock"
	"github.com/holdfast-go/holdfast/store/memory"
)

func addReport(s gocron.Scheduler, locker *holdfast.Locker, writeReport func(context.Context) error) (gocron.Job, error) {
	const spec = "CRON_TZ=America/New_York 30 7 * * *"
	schedule, err := cron.ParseStandard(spec)
	if err != nil {
		return nil, err
	}
	once := gocronlock.NewLocker(locker, holdfast.OnSchedule(schedule), holdfast.WithWait(time.Hour))
	return s.NewJob(gocron.CronJob(spec, false), once.Task("report", writeReport),
		gocron.WithName("report"), gocron.WithDistributedJobLocker(once))
}

func ExampleLocker() {
	locker, err := memory.New() // or holdfast.New(client)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer locker.Close()
	s, err := gocron.NewScheduler()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = s.Shutdown() }()

	planned := make(chan time.Time, 2)
	job, err := addReport(s, locker, func(ctx context.Context) error {
		planned <- holdfast.TickFrom(ctx)
		return nil
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	s.Start()
	if err := job.RunNow(); err != nil { // a run by hand is for the latest planned time
		fmt.Println(err)
		return
	}
	fmt.Println("planned for minute", (<-planned).UTC().Minute())
	// Output:
	// planned for minute 30
}

func ExampleElector() {
	locker, err := memory.New() // or holdfast.New(client)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer locker.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	elector := gocronlock.NewElector(locker, "scheduler")
	go func() { _ = elector.Run(ctx) }() // ends with ctx
	s, err := gocron.NewScheduler(gocron.WithDistributedElector(elector))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = s.Shutdown() }()
	s.Start()
}
