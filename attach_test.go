package holdfast

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// A lock changes hands with its token, and never are there two who believe to have it: who
// leaves it knows before anything is sent, and of many who attach one gets it.
func TestAttach(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l, other := memLocker(t, m, WithFencing()), memLocker(t, m, WithHolder("other"), WithFencing())
		k := hold(t, l, "k")
		_, err := other.Attach(t.Context(), "k", k.Owner())
		require.ErrorIs(t, err, ErrNotAcquired, "it was not left")
		require.NoError(t, k.Err())
		require.NoError(t, k.Detach())
		require.ErrorIs(t, k.Err(), ErrReleased)
		require.ErrorIs(t, k.Detach(), ErrNotHeld)
		require.ErrorIs(t, k.Release(), ErrNotHeld)
		_, err = other.TryAcquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrNotAcquired, "nobody else gets it meanwhile")
		time.Sleep(defaultTTL - time.Second)

		var mu sync.Mutex
		var wg sync.WaitGroup
		var got []*Lock
		for range 8 {
			wg.Go(func() { // ends with its answer
				k, err := other.Attach(t.Context(), "k", k.Owner())
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					got = append(got, k)
				} else if !errors.Is(err, ErrNotAcquired) {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		require.Len(t, got, 1)
		require.Equal(t, k.Token(), got[0].Token())
		require.NotEqual(t, k.Owner(), got[0].Owner())
		time.Sleep(5 * defaultTTL)
		require.NoError(t, got[0].Err(), "it is renewed")
		_, err = other.Attach(t.Context(), "k", k.Owner())
		require.ErrorIs(t, err, ErrNotAcquired)
		require.NoError(t, got[0].Detach()) // and on
		last, err := l.Attach(t.Context(), "k", got[0].Owner())
		require.NoError(t, err)
		for _, attached := range []*Lock{got[0], last} {
			carried, _ := fencing.ClaimFrom(attached.Context())
			require.Equal(t, fencing.Claim{Token: k.Token(), Owner: k.Owner()}, attached.Claim(), "that of the first holder")
			require.Equal(t, attached.Claim(), carried)
		}
		require.NoError(t, last.Release())
		time.Sleep(attemptLimit)
		require.Equal(t, []string{"{k}:fence"}, m.Keys())
	})
}

// What an observer counts as held comes back to nothing, also when a lock changes hands, or is found lost
// by that.
func TestDetachIsObserved(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		var e events
		l := memLocker(t, m, WithObserver(e.observer()))
		k := hold(t, l, "k")
		time.Sleep(time.Second)
		require.NoError(t, k.Detach())
		require.ErrorIs(t, k.Release(), ErrNotHeld)
		next, err := l.Attach(t.Context(), "k", k.Owner())
		require.NoError(t, err)
		m.Del("k")
		require.ErrorIs(t, next.Detach(), ErrLost)
		require.Equal(t, []string{"acquired k 0s 1", "released k 1s", "acquired k 0s 1", "released k 0s", "lost k true"}, e.take())
	})
}

// A lock that nobody attaches to ends with its TTL, and goes to who waits.
func TestDetachedEnds(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, WithTTL(5*time.Second))
		k := hold(t, l, "k")
		require.NoError(t, k.Detach())
		start := time.Now()
		next := hold(t, memLocker(t, m), "k")
		require.InDelta(t, 5*time.Second, time.Since(start), float64(time.Second))
		_, err := l.Attach(t.Context(), "k", k.Owner())
		require.ErrorIs(t, err, ErrNotAcquired)
		require.NoError(t, next.Release())
		_, err = l.Attach(t.Context(), "k", k.Owner())
		require.ErrorIs(t, err, ErrNotAcquired, "gone")
		require.Empty(t, m.Keys())

		k = hold(t, l, "lost")
		m.Del("lost")
		require.ErrorIs(t, k.Detach(), ErrLost)
	})
}

// Who asks for the token of a lock that has none is refused before anything is taken: the lock is still
// there for who knows better.
func TestAttachWithoutToken(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		for _, counter := range []string{"", "0", "x"} {
			k := hold(t, l, "k")
			require.NoError(t, k.Detach())
			if counter != "" {
				require.NoError(t, m.Set("{k}:fence", counter))
			}
			_, err := l.Attach(t.Context(), "k", k.Owner(), WithFencing())
			require.ErrorIs(t, err, ErrUnavailable)
			require.ErrorContains(t, err, "no token")
			time.Sleep(5 * time.Second) // also for what settles the attempt
			next, err := l.Attach(t.Context(), "k", k.Owner())
			require.NoError(t, err)
			require.NoError(t, next.Release())
		}
	})
}

func TestAttachArguments(t *testing.T) {
	require.ErrorIs(t, (*Lock)(nil).Detach(), ErrNotHeld)
	require.ErrorIs(t, new(Lock).Detach(), ErrNotHeld)
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m, Reentrant())
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		for _, f := range []func() error{
			func() error { _, err := l.Attach(t.Context(), "", "o"); return err },
			func() error { _, err := l.Attach(t.Context(), "k", ""); return err },
			func() error { _, err := l.Attach(t.Context(), "k", "o", WithFencing(&counting{})); return err },
			func() error { _, err := l.Attach(t.Context(), "k", "o", WithReplicas(1, time.Second)); return err },
		} {
			require.ErrorIs(t, f(), ErrInvalid)
		}
		_, err := l.Attach(ended, "k", "o")
		require.ErrorIs(t, err, context.Canceled)
		k := hold(t, l, "k")
		inner, err := l.Acquire(k.Context(), "k")
		require.NoError(t, err)
		require.ErrorIs(t, k.Detach(), ErrInvalid)
		require.ErrorIs(t, inner.Detach(), ErrInvalid)
		require.NoError(t, k.Err())
		require.NoError(t, inner.Release())
		require.NoError(t, k.Detach())
		m.Del("{k}:fence")
		_, err = l.Attach(t.Context(), "k", k.Owner(), WithFencing())
		require.ErrorIs(t, err, ErrUnavailable, "its token is not known")
		require.NoError(t, l.Close())
		_, err = l.Attach(t.Context(), "k", k.Owner())
		require.ErrorIs(t, err, ErrClosed)
	})
	synctest.Test(t, func(t *testing.T) {
		l := fakeLocker(t, &fakeStore{})
		require.ErrorIs(t, hold(t, l, "k").Detach(), ErrInvalid)
		_, err := l.Attach(t.Context(), "k", "o")
		require.ErrorIs(t, err, ErrInvalid)
	})
}

// Lost answers change nothing: both calls may be sent again.
func TestAttachLostReplies(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		for range 3 {
			k := hold(t, l, "k")
			for _, call := range []func() error{
				k.Detach,
				func() (err error) { k, err = l.Attach(t.Context(), "k", k.Owner()); return err },
			} {
				lost := n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.DropReplyAndClose()})
				require.NoError(t, call())
				require.Equal(t, 1, lost.Fired())
			}
			require.NoError(t, k.Release())
		}
		require.Empty(t, m.Keys())
	})
}

// A server that does not answer holds nobody up for longer than promised, whatever the
// client's own limits are.
func TestAttachToASilentServer(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t)) // whose client gives up after 3 s
		left := hold(t, l, "left")
		require.NoError(t, left.Detach())
		k := hold(t, l, "k", WithTTL(time.Second))
		n.Hang()
		start := time.Now()
		require.ErrorIs(t, k.Detach(), ErrUnavailable)
		require.Less(t, time.Since(start), time.Second, "its validity")
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		start = time.Now()
		_, err := l.Attach(ctx, "left", left.Owner())
		require.ErrorIs(t, err, ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, 200*time.Millisecond, time.Since(start))
	})
}

// An abandoned copy of the acquisition that runs when the lock has changed hands, and has been
// released, takes it for nobody. It is found, as after a Release.
func TestDetachAfterRepeatedAcquire(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, impatient))
		require.NoError(t, hold(t, l, "first").Release())
		late := n.Inject(faultproxy.Rule{Match: faultproxy.Command("SET"), Times: 1, Do: faultproxy.HoldRequest()})
		k := hold(t, l, "k", WithTTL(time.Minute))
		require.Equal(t, 1, late.Fired())
		require.NoError(t, k.Detach())
		next, err := l.Attach(t.Context(), "k", k.Owner())
		require.NoError(t, err)
		require.NoError(t, next.Release())
		ran := n.costs(func() { late.Release(); synctest.Wait() })
		require.Equal(t, 1, ran["set"])
		time.Sleep(10 * time.Second)
		require.False(t, m.Exists("k"))
	})
}

// Who knows the owner value may attach before the answer to Detach has come: that is no loss, also when the
// first answer would only have been that the server does not know the script.
func TestAttachBeforeTheAnswer(t *testing.T) {
	for _, known := range []bool{true, false} {
		networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
			l, other := newTestLocker(t, n.client(t)), memLocker(t, m)
			if known {
				require.NoError(t, hold(t, l, "first").Detach())
			}
			k := hold(t, l, "k")
			lost := n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.HoldReply()})
			done := make(chan error, 1)
			go func() { done <- k.Detach() }() // ends with its limit
			var next *Lock
			for next == nil {
				time.Sleep(50 * time.Millisecond)
				next, _ = other.Attach(t.Context(), "k", k.Owner())
			}
			require.Equal(t, 1, lost.Fired())
			require.NoError(t, <-done)
			require.NoError(t, next.Err())
			lost.Release()
			require.NoError(t, next.Release())
		})
	}
}

// A server that hangs holds up neither, also with a client that has no timeouts; what it does when
// it goes on leaves no lock that nobody holds.
func TestAttachServerHangs(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, func(o *redis.Options) { o.ReadTimeout = -1 }))
		left, kept := hold(t, l, "left"), hold(t, l, "kept")
		require.NoError(t, left.Detach())
		stopped := n.Inject(faultproxy.Rule{Match: faultproxy.Any(), Do: faultproxy.HoldRequest()})
		start, done := time.Now(), make(chan error, 2)
		go func() { done <- kept.Detach() }()                                              // ends with its bound
		go func() { _, err := l.Attach(t.Context(), "left", left.Owner()); done <- err }() // ends with its bound
		for range 2 {
			require.ErrorIs(t, <-done, ErrUnavailable)
		}
		require.LessOrEqual(t, time.Since(start), releaseLimit)
		stopped.Remove()
		stopped.Release()
		time.Sleep(defaultTTL + time.Second)
		require.Empty(t, m.Keys())
	})
}
