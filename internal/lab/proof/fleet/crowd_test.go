package fleet

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// These tests have a few pods on a server whose connections mostly belong to other applications. They run on virtual time.

// inACrowd is such a fleet. If all those connections were Lockers, it would be too large.
var inACrowd = setup{pods: 12, crowd: tooMany}

func TestOutageInACrowdKeepsLocks(t *testing.T) {
	for _, outage := range []time.Duration{4 * sec, 16 * sec} {
		t.Run(outage.String(), func(t *testing.T) {
			each(t, map[string]setup{
				"old":        inACrowd,
				"first call": {pods: 12, crowd: tooMany, idle: true},
				"wrapped":    {pods: 12, crowd: tooMany, wrapped: true},
				"redigo":     {pods: 12, crowd: tooMany, redigo: true},
			}, func(f *fleet) {
				locks := f.hold("job", 1)
				f.primary.Load().enqueue(outage)
				time.Sleep(outage + 30*sec)
				assert.Zero(f.t, countLost(locks))
				assert.Zero(f.t, f.warnings.Load())
			})
		})
	}
}

// However long the silence, the holders must be the first on the empty server that replaces the primary.
func TestEmptyReplacementAfterALongSilence(t *testing.T) {
	run(t, setup{pods: 12, crowd: tooMany, options: []holdfast.Option{holdfast.WithTTL(5 * time.Minute)}}, func(f *fleet) {
		locks := f.hold("job", 1)
		time.Sleep(4 * sec)
		f.primary.Load().vanished.Store(true)
		time.Sleep(time.Minute)
		f.primary.Store(f.newServer("127.0.0.1:4"))
		assert.Zero(f.t, f.contest("job", locks, sec))
	})
}

// The replica has missed that the jobs have run. The pods hold no locks, and must still repeat those writes in time.
func TestTicksRunOnceAfterASlowFailover(t *testing.T) {
	for name, c := range map[string]struct {
		setup
		downtime time.Duration
	}{
		"Sentinel's default":     {inACrowd, 32 * sec},
		"before the last resort": {inACrowd, 42 * sec},
		"large fleet":            {setup{pods: 60, slow: true}, 110 * sec},
		"wrapped":                {setup{pods: 12, crowd: tooMany, wrapped: true}, 32 * sec},
		"redigo":                 {setup{pods: 12, crowd: tooMany, redigo: true}, 32 * sec},
		"short dial timeout":     {setup{pods: 12, crowd: tooMany, dialTimeout: 500 * ms}, 32 * sec},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, c.setup, func(f *fleet) {
				old, successor := f.primary.Load(), f.newServer("127.0.0.1:4")
				successor.Succeed(old.Server)
				var runs atomic.Int64
				tick := holdfast.ForTick(time.Now().Truncate(time.Millisecond))
				runJob := func(l *holdfast.Locker, job int) error {
					return l.Do(f.t.Context(), fmt.Sprint("job:", job), func(context.Context) error {
						runs.Add(1)
						return nil
					}, tick)
				}
				for job, l := range f.lockers {
					require.NoError(f.t, runJob(l, job))
				}
				old.vanished.Store(true)
				time.Sleep(c.downtime)
				f.primary.Store(successor)

				rival := f.newLocker()
				for job := range f.pods {
					assert.ErrorIs(f.t, runJob(rival, job), holdfast.ErrTickSkipped)
				}
				assert.EqualValues(f.t, f.pods, runs.Load())
			})
		})
	}
}

func TestEachRoundCountsAllPods(t *testing.T) {
	for _, grace := range []time.Duration{sec, 3 * sec, 27 * sec, time.Minute} {
		t.Run(grace.String(), func(t *testing.T) {
			options := []holdfast.Option{holdfast.WithGrace(grace), holdfast.WithTTL(5 * time.Minute)}
			run(t, setup{pods: 12, crowd: 100, options: options}, func(f *fleet) {
				admin := f.newClient(func(ctx context.Context) (net.Conn, error) { return f.primary.Load().dial(ctx) })
				time.Sleep(2 * grace)
				for range 10 {
					time.Sleep(max(grace, 12*sec))
					size, err := admin.HGet(f.t.Context(), "lock:holdfast:primary", "fleet").Int()
					require.NoError(f.t, err)
					require.Equal(f.t, f.pods, size)
				}
			})
		})
	}
}
