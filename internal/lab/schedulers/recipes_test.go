package schedulers

import (
	"context"
	"errors"
	"log"
	"log/slog"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata"

	"github.com/alicebob/miniredis/v2"
	"github.com/hibiken/asynq"
	"github.com/redis/go-redis/v9"
	"github.com/robfig/cron/v3"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

func scheduleReport(ctx context.Context, c *cron.Cron, locker *holdfast.Locker, writeReport func(context.Context) error) error {
	schedule, err := cron.ParseStandard("CRON_TZ=America/New_York 30 7 * * *")
	if err != nil {
		return err
	}
	c.Schedule(schedule, cron.FuncJob(func() {
		err := locker.Do(ctx, "report", writeReport, holdfast.OnSchedule(schedule), holdfast.WithWait(5*time.Minute))
		if err != nil && !errors.Is(err, holdfast.ErrTickSkipped) { // skipped: it has succeeded, or runs elsewhere
			log.Print("report: ", err)
		}
	}))
	return nil
}

// Three replicas run the job once a day, through a change of the clocks and an outage.
func TestRobfigCron(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(time.Date(2031, 3, 8, 0, 0, 0, 0, time.UTC)))
		var server holdfasttest.Server
		var mu sync.Mutex
		var ticks []string
		for range 3 {
			locker, c := server.Locker(), cron.New()
			defer locker.Close()
			require.NoError(t, scheduleReport(t.Context(), c, locker, func(ctx context.Context) error {
				mu.Lock()
				defer mu.Unlock()
				ticks = append(ticks, holdfast.TickFrom(ctx).UTC().Format("Jan 2 15:04"))
				return nil
			}))
			c.Start()
			defer c.Stop()
		}
		time.Sleep(time.Until(time.Date(2031, 3, 10, 11, 29, 0, 0, time.UTC)))
		server.Refuse(errors.New("down"))
		time.Sleep(3 * time.Minute)
		server.Answer()
		time.Sleep(time.Hour)
		mu.Lock()
		defer mu.Unlock()
		require.Equal(t, []string{"Mar 8 12:30", "Mar 9 11:30", "Mar 10 11:30"}, ticks)
	})
}

func runScheduler(ctx context.Context, locker *holdfast.Locker, queue asynq.RedisConnOpt) error {
	return locker.Lead(ctx, "asynq-scheduler", func(ctx context.Context) error {
		scheduler := asynq.NewScheduler(queue, nil) // one for each term: it cannot be started again
		if _, err := scheduler.Register("*/5 * * * *", asynq.NewTask("digest", nil)); err != nil {
			return err
		}
		if err := scheduler.Start(); err != nil {
			return err
		}
		defer scheduler.Shutdown()
		<-ctx.Done()
		return ctx.Err()
	})
}

// inMemory connects asynq to a miniredis without a socket.
type inMemory struct{ *miniredis.Miniredis }

func (m inMemory) MakeRedisClient() any {
	return redis.NewClient(&redis.Options{
		Addr: "127.0.0.1:1", Protocol: 2, DisableIdentity: true,
		Dialer: func(context.Context, string, string) (net.Conn, error) { return m.Dial() },
	})
}

// For a day, two replicas enqueue each task once, also when the lead is lost and comes back. In an outage of the
// locks nobody leads, and nothing is enqueued.
func TestAsynq(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		queue := inMemory{memredis.NewMiniredis(t)}
		ctx, cancel := context.WithCancel(t.Context())
		var replicas sync.WaitGroup
		defer replicas.Wait()
		defer cancel()
		for range 2 {
			replicas.Go(func() { // ends with ctx
				locker := server.Locker(holdfast.WithLogger(slog.New(slog.DiscardHandler)))
				defer locker.Close()
				assert.ErrorIs(t, runScheduler(ctx, locker, queue), context.Canceled)
			})
		}
		time.Sleep(time.Minute) // so that nothing below coincides with a task
		want := 0
		for hour := range 24 {
			switch hour {
			case 3:
				server.Hang()
			case 9:
				server.Refuse(errors.New("down"))
			case 15, 16, 17:
				require.True(t, server.Lose("asynq-scheduler"))
				want += 12
			default:
				want += 12
			}
			time.Sleep(time.Hour)
			pending, err := queue.List("asynq:{default}:pending")
			require.NoError(t, err)
			require.Equal(t, want, len(pending), "hour %d", hour)
			server.Answer()
		}
	})
}
