package redlock

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

func TestFailedProbeKeepsWhatGivesVotesBack(t *testing.T) {
	take, round, probe, release := &request{op: opAcquire}, &request{op: opStand}, &request{op: opStand, probes: true}, &request{op: opRelease}
	batch := slices.Repeat([]*request{release}, maxProbe)
	for name, c := range map[string]struct {
		mayArrive             bool
		waiting, kept, unsent []*request
	}{
		"requests may arrive": {true, []*request{take, probe, round, release}, []*request{probe, release}, []*request{take, round}},
		"nothing arrives":     {false, []*request{probe, release}, nil, []*request{probe, release}},
		"more than a batch":   {true, slices.Concat(batch, []*request{probe}), batch, []*request{probe}},
	} {
		q := queue{waiting: c.waiting}
		assert.Equal(t, c.unsent, q.shed(c.mayArrive), name)
		assert.Equal(t, c.kept, q.waiting, name)
	}
}

func TestFirstCallAfterAnOutage(t *testing.T) {
	const trip = 100 * time.Millisecond
	for idle, trips := range map[time.Duration]time.Duration{time.Second: 2, time.Minute: 1} {
		virtualCase(t, idle, 3, func(t *testing.T, x *fleet) {
			l := x.warm(x.locker())
			x.proxies.down()
			for range 3 {
				requireUnavailable(t, tryErr(t, l, "other"))
				time.Sleep(time.Minute - idle) // virtual time
			}
			requireUnavailable(t, tryErr(t, l, "other"))
			time.Sleep(trip)
			x.proxies.up(t)
			x.proxies.slow(trip)
			time.Sleep(idle)
			start := time.Now()
			tryAcquire(t, l, "k")
			require.LessOrEqual(t, time.Since(start), trips*trip)
		})
	}
}

func TestHeldOnHalfOfFour(t *testing.T) {
	virtual(t, 4, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker())
		x.hold(x.direct(), "k")
		x.proxies[2:].down()
		for range 2 {
			require.ErrorIs(t, tryErr(t, l, "k"), holdfast.ErrNotAcquired)
			time.Sleep(time.Second)
		}
	})
}

func TestCloseWhileOneServerHangs(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker())
		k := x.hold(l, "k")
		x.proxies[:1].hang()
		for range 10 {
			require.NoError(t, l.Do(t.Context(), "other", succeed))
			time.Sleep(300 * time.Millisecond)
		}
		require.NoError(t, k.Release())
		start := time.Now()
		require.NoError(t, l.Close())
		require.Less(t, time.Since(start), 600*time.Millisecond)
	})
}

// The first requests to a distant instance time out one after the other, and run there. Each failure must leave the releases
// that the earlier ones have queued, because nothing is retried after Close.
func TestCloseReleasesWhereAttemptsHaveTimedOut(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l, keys := x.warm(x.locker()), []string{"a", "b", "c"}
		x.proxies[2].Slow(550 * time.Millisecond)
		for _, key := range keys {
			require.NoError(t, acquire(t, l, key).Release())
			time.Sleep(time.Millisecond)
		}
		require.NoError(t, l.Close())
		for _, key := range keys {
			require.Zero(t, x.servers[2].Admin().Exists(t.Context(), key).Val(), key)
		}
	})
}
