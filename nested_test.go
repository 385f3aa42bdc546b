package holdfast

import (
	"context"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// The loss of the lock that a flow began with ends the contexts of those nested in it, but they
// are still held: their Release says so, and leaves no key.
func TestNestedReleaseAfterLossOfTheOuter(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		lost := make(chan string, 4)
		l := memLocker(t, m, WithObserver(Observer{Lost: func(key string, _ error) { lost <- key }}))
		outer := hold(t, l, "outer")
		inner := holdIn(t, outer.Context(), l, "inner")
		require.NoError(t, l.Break(t.Context(), "outer", outer.Owner()))
		<-inner.Context().Done()
		require.ErrorIs(t, context.Cause(inner.Context()), ErrLost)
		require.NoError(t, inner.Release())
		require.False(t, m.Exists("inner"))
		require.ErrorIs(t, outer.Release(), ErrLost)
		time.Sleep(time.Second)
		require.Len(t, lost, 1)
		require.Equal(t, "outer", <-lost)
	})
}

// One that was lost itself as well says that.
func TestNestedReleaseAfterLossOfBoth(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		outer := hold(t, l, "outer")
		inner := holdIn(t, outer.Context(), l, "inner")
		require.NoError(t, l.Break(t.Context(), "outer", outer.Owner()))
		<-inner.Context().Done()
		m.Del("inner")
		require.ErrorIs(t, inner.Release(), ErrLost)
		require.ErrorIs(t, outer.Release(), ErrLost)
	})
}

// Nested: a flow that asks for what it holds is told.
func TestNested(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		client := memClient(t, m)
		l, other := newTestLocker(t, client), newTestLocker(t, client)
		a := hold(t, l, "a", WithHolder("me"))
		b := holdIn(t, a.Context(), l, "b")
		type tag struct{}
		derived, cancel := context.WithTimeout(context.WithValue(b.Context(), tag{}, 1), time.Hour)
		defer cancel()
		for _, ctx := range []context.Context{a.Context(), b.Context(), derived} {
			for _, locker := range []*Locker{l, other} {
				o := acquire(ctx, locker, "a")
				o.after(t, 0).fails(t, ErrDeadlock)
				dead := errorAs[*DeadlockError](t, o.err)
				require.Equal(t, "a", dead.Key)
				require.Len(t, dead.Cycle, 1)
				require.Equal(t, "me", dead.Cycle[0].Holder)
				require.Equal(t, "a", dead.Cycle[0].Key)
				require.Equal(t, "a", dead.Cycle[0].WaitsFor)
				tryAcquire(ctx, locker, "a").fails(t, ErrDeadlock, ErrNotAcquired)
			}
		}
		tryAcquire(derived, l, "b").fails(t, ErrDeadlock, ErrNotAcquired)
		tryAcquire(derived, l, "a", WithPrefix("x:")).lock(t) // another key
		kept := context.WithoutCancel(derived)
		require.NoError(t, a.Release())
		require.Error(t, b.Err(), "its parent is a's context")
		again := holdIn(t, kept, l, "a")
		require.NoError(t, again.Release())
	})
}

// tagged is a client that cannot be compared.
type tagged struct {
	redis.UniversalClient
	_ []string
}

// Nested locks on a client that cannot be compared are still found.
func TestUncomparableClient(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := newTestLocker(t, tagged{UniversalClient: memClient(t, m)})
		k := hold(t, l, "k")
		tryAcquire(k.Context(), l, "k").fails(t, ErrDeadlock, ErrNotAcquired)
		require.NoError(t, k.Release())
	})
}

// askingContext is a context that asks a lock when it is asked.
type askingContext struct {
	context.Context
	k *Lock
}

func (c askingContext) Err() error {
	if err := c.k.Err(); err != nil {
		return err
	}
	return c.Context.Err()
}

// Code of users never runs while the Locker's own mutex is held.
func TestContextThatAsksALock(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t))
		outer := hold(t, l, "outer", WithTTL(300*time.Millisecond), WithoutRenewal())
		n.onNext(isSet, faultproxy.Delay(400*time.Millisecond))
		acquire(askingContext{t.Context(), outer}, l, "inner").fails(t, ErrUnavailable, ErrLost) // the cause of the context that ended the call
		require.NoError(t, hold(t, l, "unrelated").Release())
	})
}
