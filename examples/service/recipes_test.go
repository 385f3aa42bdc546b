package main

import (
	"bufio"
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

// pipeListener accepts one connection. A bubble cannot have sockets.
type pipeListener struct{ conn net.Conn }

func (l *pipeListener) Accept() (conn net.Conn, err error) {
	if l.conn == nil {
		return nil, net.ErrClosed
	}
	conn, l.conn = l.conn, nil
	return conn, nil
}

func (*pipeListener) Close() error   { return nil }
func (*pipeListener) Addr() net.Addr { return nil }

// post announces a body of two bytes to a server of the service, and sends body.
func post(t *testing.T, s *service, body string) net.Conn {
	conn, accepted := net.Pipe()
	require.ErrorIs(t, newServer("", http.HandlerFunc(s.shipOrder)).Serve(&pipeListener{accepted}), net.ErrClosed)
	fmt.Fprint(conn, "POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 2\r\n\r\n", body)
	return conn
}

// The key is busy for nearly the whole wait, and shipping takes nearly the maximum hold.
func TestSlowAndLeavingClients(t *testing.T) {
	for name, c := range map[string]struct {
		body      string
		patience  time.Duration
		reply     string
		shipments int32
	}{
		"stays":                                  {"{}", time.Hour, "HTTP/1.1 204 No Content\r\n", 1},
		"stalls in its body":                     {"{", time.Hour, "HTTP/1.1 400 Bad Request\r\n", 0},
		"hangs up during the wait":               {"{}", time.Second, "", 0},
		"hangs up during the work":               {"{}", 59 * time.Second, "", 1},
		"hangs up more than 10 s before the end": {"{}", 20 * time.Second, "", 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var server holdfasttest.Server
				var shipments atomic.Int32
				s := inMemory(t, &server)
				s.ship = func(ctx context.Context, _ string) error {
					time.Sleep(59 * time.Second)
					if ctx.Err() == nil {
						shipments.Add(1)
					}
					return ctx.Err()
				}
				busy, err := s.locker.Acquire(t.Context(), "order:")
				require.NoError(t, err)
				time.AfterFunc(9*time.Second, func() { _ = busy.Release() })

				conn := post(t, s, c.body)
				time.AfterFunc(c.patience, func() { _ = conn.Close() })
				reply, _ := bufio.NewReader(conn).ReadString('\n') // A client that hangs up has no reply.
				time.Sleep(time.Hour)
				require.Equal(t, c.reply, reply)
				require.Equal(t, c.shipments, shipments.Load())
			})
		})
	}
}

// SIGTERM interrupts a batch whose write is in flight. The next leader begins only after the hold.
func TestNextLeaderWaitsForAWriteInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		old, next := inMemory(t, &server), inMemory(t, &server)
		running, terminate := context.WithCancel(t.Context())
		old.relayBatch = func(ctx context.Context) error { terminate(); return ctx.Err() }
		require.ErrorIs(t, old.locker.Lead(running, serviceName+"-outbox", old.relayOutbox), context.Canceled)
		require.NoError(t, old.locker.Shutdown(t.Context()))

		exited := time.Now()
		require.NoError(t, next.locker.Lead(t.Context(), serviceName+"-outbox", func(context.Context) error { return nil }))
		require.Equal(t, 3*time.Second, time.Since(exited).Truncate(time.Second))
	})
}

// As docs/usage.md says, a step under a second key can outlast SIGTERM, and still stops when the lead is lost.
func TestStepStopsWithoutTheLead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		s := inMemory(t, &server)
		running, terminate := context.WithCancel(t.Context())
		defer terminate()
		step := func(ctx context.Context) error {
			terminate()
			time.Sleep(time.Minute)
			require.NoError(t, ctx.Err())
			server.Lose(serviceName + "-outbox")
			time.Sleep(time.Minute)
			require.ErrorIs(t, context.Cause(ctx), holdfast.ErrLost)
			return ctx.Err()
		}
		s.relayBatch = func(ctx context.Context) error {
			return s.locker.Do(ctx, serviceName+"-outbox:step", step, holdfast.WithoutCancel())
		}
		require.ErrorIs(t, s.locker.Lead(running, serviceName+"-outbox", s.relayOutbox), holdfast.ErrLost)
	})
}

// A run that panics does not count as a success, so the next replica repeats it.
func TestJobIsRepeatedAfterAPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		hourly, err := cron.ParseStandard("CRON_TZ=UTC 0 * * * *")
		require.NoError(t, err)
		runs := 0
		for range 3 {
			s := inMemory(t, &server)
			s.schedule = hourly
			s.writeReport = func(context.Context) error {
				runs++
				if runs == 1 {
					panic("a bad row")
				}
				return nil
			}
			require.NotPanics(t, s.report)
		}
		require.Equal(t, 2, runs)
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

// Another service on the same Redis has a job and a leader too, and has not put its name into their keys.
func TestKeysHaveTheNameOfTheService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		s, other := inMemory(t, &server), inMemory(t, &server)
		for _, key := range []string{"report", "outbox"} {
			lock, err := other.locker.Acquire(t.Context(), key)
			require.NoError(t, err)
			defer lock.Release()
		}
		var keys []string
		note := func(ctx context.Context) error {
			keys = append(keys, holdfast.LockFrom(ctx).Key())
			return nil
		}
		s.schedule, s.writeReport, s.relayBatch = everyHour{}, note, note
		s.report()
		briefly, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		require.ErrorIs(t, s.locker.Lead(briefly, serviceName+"-outbox", s.relayOutbox), context.DeadlineExceeded)
		require.Equal(t, []string{"billing-report", "billing-outbox"}, keys)
	})
}
