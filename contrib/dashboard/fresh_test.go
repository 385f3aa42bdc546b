package dashboard

import (
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// These tests run on virtual time.

func TestLongHoldOutlastsAFailedReading(t *testing.T) {
	var failing atomic.Bool
	hook := func(cmds []redis.Cmder, send func() error) error {
		if !failing.Load() || !strings.Contains(cmds[0].String(), " stuck") {
			return send()
		}
		for _, cmd := range cmds {
			cmd.SetErr(io.EOF)
		}
		return io.EOF
	}
	inMiniredis(t, hook, func(t *testing.T, locker *holdfast.Locker) {
		stuck, err := locker.Acquire(t.Context(), "stuck", holdfast.WithTTL(time.Hour))
		require.NoError(t, err)
		defer stuck.Release()
		time.Sleep(10 * time.Minute)
		page := New(locker)
		require.Equal(t, longHold, view(t, page).lock(t, "stuck").Problem)

		failing.Store(true)
		time.Sleep(minRest)
		require.Contains(t, view(t, page).blindSpots(), "Some locks could not be read")
		failing.Store(false)
		time.Sleep(minRest)
		require.Equal(t, longHold, view(t, page).lock(t, "stuck").Problem)
	})
}

// slowJobs delays each reading of the index of jobs.
func slowJobs(delay *atomic.Int64) func([]redis.Cmder, func() error) error {
	return func(cmds []redis.Cmder, send func() error) error {
		if strings.HasPrefix(cmds[0].String(), "zrange holdfast:jobs") {
			time.Sleep(time.Duration(delay.Load()))
		}
		return send()
	}
}

func TestOldJobsAreNoAllClear(t *testing.T) {
	var delay atomic.Int64
	delay.Store(int64(minRest))
	inMiniredis(t, slowJobs(&delay), func(t *testing.T, locker *holdfast.Locker) {
		page, opened := New(locker), time.Now()
		view(t, page)
		time.Sleep(minRest)
		require.Empty(t, view(t, page).blindSpots())
		time.Sleep(time.Until(opened.Add(26 * time.Second)))
		require.Equal(t, "The jobs are slow to read, so this page may show their earlier state. Last read 26s ago.", view(t, page).blindSpots())
	})
}

func TestJobsAreReadAgainSoonAfterAStall(t *testing.T) {
	var delay atomic.Int64
	inMiniredis(t, slowJobs(&delay), func(t *testing.T, locker *holdfast.Locker) {
		page := New(locker)
		view(t, page)
		delay.Store(int64(minRest))
		time.Sleep(minRest)
		view(t, page)
		delay.Store(0)
		time.Sleep(minRest)

		require.NoError(t, locker.Do(t.Context(), "export", nothing, holdfast.EachTick(time.Hour)))
		time.Sleep(minRest)
		require.Len(t, view(t, page).Jobs, 1)
	})
}

func TestResumedScanIsNotWhole(t *testing.T) {
	steps := 0
	failSecondStep := func(cmds []redis.Cmder, send func() error) error {
		scan, ok := cmds[0].(*redis.ScanCmd)
		if !ok {
			return send()
		}
		steps++
		switch steps {
		case 1:
			scan.SetVal(nil, 1)
		case 2:
			scan.SetErr(io.EOF)
		}
		return scan.Err()
	}
	inMiniredis(t, failSecondStep, func(t *testing.T, locker *holdfast.Locker) {
		s := newScanner(locker)
		require.Error(t, s.advance().err)
		time.Sleep(minRest)
		status := s.advance()
		require.True(t, status.covered)
		require.False(t, status.whole, "it has not seen what has come to the first keys since")
		require.True(t, s.advance().whole)
	})
}
