package fleet

import (
	"context"
	"net"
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
