package main

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/robfig/cron/v3"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// These tests run the parts of the service on virtual time.

func inMemory(t *testing.T, server *holdfasttest.Server) *service {
	locker := server.Locker(holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	t.Cleanup(func() { _ = locker.Close() })
	return &service{locker: locker, ship: func(context.Context, string) error { return nil }}
}

// call returns the status with which a handler replies to a request for order 7.
func call(handler http.HandlerFunc) int {
	request, reply := httptest.NewRequest(http.MethodPost, "/", nil), httptest.NewRecorder()
	request.SetPathValue("id", "7")
	handler(reply, request)
	return reply.Code
}

func TestHandlersForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		s := inMemory(t, &server)
		for hour := range 24 {
			shipped, ready := http.StatusNoContent, http.StatusOK
			switch hour {
			case 3:
				server.Hang()
				shipped, ready = http.StatusServiceUnavailable, http.StatusServiceUnavailable
			case 9:
				server.Refuse(errors.New("connection refused"))
				shipped, ready = http.StatusServiceUnavailable, http.StatusServiceUnavailable
			}
			for range 12 {
				require.Equal(t, shipped, call(s.shipOrder), "hour %d", hour)
				require.Equal(t, ready, call(s.ready), "hour %d", hour)
				time.Sleep(5 * time.Minute)
			}
			server.Answer()
			time.Sleep(time.Minute)
		}
		require.Empty(t, server.Locks())
	})
}

func TestHandlerStatus(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		s, other := inMemory(t, &server), inMemory(t, &server)
		lock, err := other.locker.Acquire(t.Context(), "order:7")
		require.NoError(t, err)
		require.Equal(t, http.StatusConflict, call(s.shipOrder))
		require.NoError(t, lock.Release())

		// The order's lock is lost while a nested call waits. That error also matches ErrNotAcquired.
		lock, err = other.locker.Acquire(t.Context(), "stock")
		require.NoError(t, err)
		defer lock.Release()
		s.ship = func(ctx context.Context, _ string) error {
			time.AfterFunc(time.Second, func() { server.Lose("order:7") })
			err := s.locker.Do(ctx, "stock", func(context.Context) error { return nil })
			require.ErrorIs(t, err, holdfast.ErrNotAcquired)
			return err
		}
		require.Equal(t, http.StatusServiceUnavailable, call(s.shipOrder))

		s.ship = func(context.Context, string) error { return errors.New("no such order") }
		require.Equal(t, http.StatusInternalServerError, call(s.shipOrder))
	})
}

// Each hour has one report, although a run fails and the server is down at a planned time.
func TestJobForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		hourly, err := cron.ParseStandard("CRON_TZ=UTC 0 * * * *")
		require.NoError(t, err)
		var mu sync.Mutex
		var hours []int
		failed := false
		for range 3 {
			s := inMemory(t, &server)
			s.schedule = hourly
			s.writeReport = func(ctx context.Context) error {
				time.Sleep(time.Minute)
				mu.Lock()
				defer mu.Unlock()
				hour := holdfast.TickFrom(ctx).UTC().Hour()
				if hour == 5 && !failed {
					failed = true
					return errors.New("out of paper")
				}
				hours = append(hours, hour)
				return nil
			}
			timer := cron.New()
			timer.Schedule(s.schedule, cron.FuncJob(s.report))
			timer.Start()
			defer timer.Stop()
		}
		time.Sleep(12*time.Hour - time.Minute) // a bubble starts at midnight
		server.Hang()
		time.Sleep(4 * time.Minute)
		server.Answer()
		time.Sleep(12*time.Hour + 30*time.Minute)

		var want []int
		for hour := range 24 {
			want = append(want, (hour+1)%24)
		}
		mu.Lock()
		defer mu.Unlock()
		require.True(t, failed)
		require.Equal(t, want, hours)
	})
}
