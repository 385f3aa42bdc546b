package redlock

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// The tests in this file run on virtual time. The last of three servers is far away.

const farTrip = 400 * time.Millisecond

// besideADistantServer returns a Locker that knows the distance of the last server.
func (x *fleet) besideADistantServer() *holdfast.Locker {
	x.proxies[2].Slow(farTrip)
	l := x.locker()
	for range 2 {
		require.NoError(x.t, acquire(x.t, l, "warm").Release())
		time.Sleep(10 * farTrip)
	}
	return l
}

// Each case makes many more calls than the distant server can serve in that time. Then a near server dies.
func TestDistantServerKeepsUp(t *testing.T) {
	const calls = 4 * maxSenders * maxBatch
	for name, call := range map[string]func(t *testing.T, l *holdfast.Locker, i int){
		"refused tries": func(t *testing.T, l *holdfast.Locker, _ int) {
			assert.ErrorIs(t, tryErr(t, l, "busy"), holdfast.ErrNotAcquired)
		},
		"refused tries between held locks": func(t *testing.T, l *holdfast.Locker, i int) {
			if i%(maxBatch/2) == 0 {
				tryAcquire(t, l, fmt.Sprint("order:", i))
			}
			assert.ErrorIs(t, tryErr(t, l, "busy"), holdfast.ErrNotAcquired)
		},
		"waits that run out": func(t *testing.T, l *holdfast.Locker, _ int) {
			assert.ErrorIs(t, acquireErr(t, l, "busy", holdfast.WithWait(20*time.Microsecond)), holdfast.ErrNotAcquired)
		},
		"descriptions": func(t *testing.T, l *holdfast.Locker, i int) {
			assert.NoError(t, l.Do(t.Context(), fmt.Sprint("order:", i), succeed, holdfast.WithInspect()))
		},
		"locks that stay for a moment": func(t *testing.T, l *holdfast.Locker, i int) {
			assert.NoError(t, l.Do(t.Context(), fmt.Sprint("order:", i), succeed, holdfast.WithMinHold(farTrip/4)))
		},
		"questions for the leader": func(t *testing.T, l *holdfast.Locker, _ int) {
			_, err := l.Leader(t.Context(), "busy")
			assert.NoError(t, err)
		},
	} {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			l := x.besideADistantServer()
			x.hold(x.direct(), "busy")
			call(t, l, calls) // The distant server needs some round trips to load the scripts.
			time.Sleep(10 * farTrip)
			for i := range calls {
				call(t, l, i)
			}
			held := tryAcquire(t, l, "held")
			time.Sleep(5 * farTrip / 2)
			require.Len(t, x.having("held", held.Owner()), 3)
			x.servers[0].Kill()
			require.NoError(t, held.Extend(t.Context(), 20*time.Second))
		})
	}
}

// Nobody releases these locks. To send them all would take 16 round trips.
func TestExpiredLocksAreNotSentToADistantServer(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.besideADistantServer()
		for i := range 16 * maxSenders * maxBatch {
			tryAcquire(t, l, fmt.Sprint("order:", i), holdfast.WithoutRenewal(), holdfast.WithTTL(farTrip))
		}
		held := tryAcquire(t, l, "held")
		time.Sleep(11 * farTrip)
		require.Len(t, x.having("held", held.Owner()), 3)
	})
}

// The last requests wait for longer than any node timeout.
func TestLocksInUseReachADistantServerHoweverLate(t *testing.T) {
	const locks = 5 * maxSenders * maxBatch
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.besideADistantServer()
		var keys []string
		for i := range locks {
			keys = append(keys, tryAcquire(t, l, fmt.Sprint("shard:", i)).Key())
		}
		require.NoError(t, l.Do(t.Context(), "kept", succeed, holdfast.WithMinHold(20*time.Second)))
		time.Sleep(10 * farTrip)
		far := x.servers[2].Admin()
		require.EqualValues(t, locks, far.Exists(t.Context(), keys...).Val())
		require.EqualValues(t, 1, far.Exists(t.Context(), "kept").Val())
	})
}
