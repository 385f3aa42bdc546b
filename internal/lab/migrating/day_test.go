package migrating

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// These tests run the recipes of the guide on virtual time, for a day and through outages.

const day = 24 * time.Hour

var errDown = errors.New("connection refused")

// outages are the ways in which a server fails.
var outages = map[string]func(*holdfasttest.Server){
	"silent":   (*holdfasttest.Server).Hang,
	"refusing": func(s *holdfasttest.Server) { s.Refuse(errDown) },
}

func replica(t *testing.T, server *holdfasttest.Server) *holdfast.Locker {
	locker := server.Locker(holdfast.WithLogger(slog.New(slog.DiscardHandler)))
	t.Cleanup(func() { _ = locker.Close() })
	return locker
}

func workFor(d time.Duration) work {
	return func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func TestByNameHoldsForADay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		first, second := &locksByName{locker: replica(t, &server)}, &locksByName{locker: replica(t, &server)}
		ctx, cancel := context.WithCancel(t.Context())
		require.NoError(t, first.Lock(ctx, "k"))
		cancel()

		ctx, cancel = context.WithTimeout(t.Context(), time.Hour+time.Second)
		defer cancel()
		require.ErrorIs(t, second.Lock(ctx, "k"), context.DeadlineExceeded)

		locked := make(chan error, 1)
		go func() { locked <- second.Lock(t.Context(), "k") }()
		time.Sleep(day)
		require.Empty(t, locked, "a second holder")
		require.NoError(t, first.Unlock(t.Context(), "k"))
		require.NoError(t, <-locked)
		require.NoError(t, second.Unlock(t.Context(), "k"))
	})
}

func TestByNameInAnOutage(t *testing.T) {
	for name, fail := range outages {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var server holdfasttest.Server
				first, second := &locksByName{locker: replica(t, &server)}, &locksByName{locker: replica(t, &server)}
				require.NoError(t, first.Lock(t.Context(), "k"))
				locked := make(chan error, 2)
				go func() { locked <- second.Lock(t.Context(), "k") }()
				time.Sleep(time.Minute + time.Second)
				fail(&server)
				go func() { locked <- second.Lock(t.Context(), "free") }()
				synctest.Sleep(20 * time.Second)
				require.Len(t, locked, 2, "they wait through the outage")
				require.ErrorIs(t, <-locked, holdfast.ErrUnavailable)
				require.ErrorIs(t, <-locked, holdfast.ErrUnavailable)

				time.Sleep(time.Minute) // the outage outlasts the lease
				server.Answer()
				require.ErrorIs(t, first.Unlock(t.Context(), "k"), holdfast.ErrLost)
				require.NoError(t, second.Lock(t.Context(), "k"))
				require.NoError(t, second.Unlock(t.Context(), "k"))
			})
		})
	}
}

// The server is back after the lock's validity has ended, but in time for Release to find the key.
func TestByNameReportsALockThatHasRunOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var server holdfasttest.Server
		locks := &locksByName{locker: replica(t, &server)}
		require.NoError(t, locks.Lock(t.Context(), "k"))
		held, _ := locks.held.Load("k")
		server.Hang()
		<-held.(*holdfast.Lock).Context().Done()
		server.Answer()
		require.ErrorIs(t, locks.Unlock(t.Context(), "k"), holdfast.ErrLost)
	})
}

func afterLoop(ctx context.Context, locker *holdfast.Locker, ship work) error {
	return locker.Do(ctx, "order:1", ship, holdfast.WithWait(5*time.Second), holdfast.WithMaxHold(holdfast.Unlimited))
}

// Each call that replaces a library holds for as long as the guide says, stops its work in an outage, and waits as
// the library did.
func TestReplacements(t *testing.T) {
	for name, c := range map[string]struct {
		do        func(context.Context, *holdfast.Locker, work) error
		unlimited bool // it holds for more than ten minutes
		patient   bool // it waits for as long as its context
	}{
		"redsync":          {do: afterRedsync},
		"redislock":        {do: afterRedislock},
		"loop of renewals": {do: afterLoop, unlimited: true},
		"rueidislock":      {do: afterRueidislock, unlimited: true, patient: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var server holdfasttest.Server
				first, second := replica(t, &server), replica(t, &server)
				done := make(chan error, 1)
				// try returns the error of a call that gets no lock.
				try := func() error {
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					defer cancel()
					err := c.do(ctx, second, func(context.Context) error { return errors.New("a second holder") })
					require.Equal(t, c.patient, ctx.Err() != nil)
					return err
				}

				go func() { done <- c.do(t.Context(), first, workFor(day)) }()
				time.Sleep(8 * time.Minute)
				require.ErrorIs(t, try(), holdfast.ErrNotAcquired)
				if c.unlimited {
					require.NoError(t, <-done)
				} else {
					require.ErrorIs(t, <-done, holdfast.ErrMaxHold)
					time.Sleep(4 * time.Second) // The key of interrupted work stays taken.
				}

				for _, fail := range outages {
					go func() { done <- c.do(t.Context(), first, workFor(5*time.Minute)) }()
					time.Sleep(time.Minute)
					fail(&server)
					require.ErrorIs(t, try(), holdfast.ErrUnavailable)
					require.ErrorIs(t, <-done, holdfast.ErrLost)
					server.Answer()
					time.Sleep(time.Minute)
					require.NoError(t, c.do(t.Context(), second, workFor(time.Second)))
				}
			})
		})
	}
}
