package redlock

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

func inspect(t *testing.T, l *holdfast.Locker, key string) holdfast.LockInfo {
	t.Helper()
	info, err := l.Inspect(t.Context(), key)
	require.NoError(t, err)
	return info
}

func listKeys(t *testing.T, l *holdfast.Locker, pattern string) (keys []string) {
	t.Helper()
	for info, err := range l.List(t.Context(), pattern) {
		require.NoError(t, err)
		keys = append(keys, info.Key)
	}
	return keys
}

func TestInspectCountsVotes(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker()
		require.True(t, inspect(t, l, "k").Free())
		x.foreignLockOn(0)
		require.True(t, inspect(t, l, "k").Free(), "a minority")
		x.proxies[2].Down()
		require.Equal(t, "x/1", inspect(t, l, "k").Owner, "the silent instance may have it too")
		x.proxies[1].Down()
		_, err := l.Inspect(t.Context(), "k")
		require.ErrorIs(t, err, holdfast.ErrUnavailable)
		for _, err := range l.List(t.Context(), "*") {
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			return
		}
		t.Error("List reports no locks and no error")
	})
}

// operate inspects, lists and breaks locks of another Locker.
func operate(t *testing.T, x *fleet, opts ...holdfast.Option) {
	opts = append(opts, holdfast.WithPrefix("a*:"))
	service, operator := x.locker(append(opts, holdfast.WithHolder("web-1"))...), x.locker(opts...)
	ctx := t.Context()
	x.servers.do(t, "set", "a*:text", "data")
	one := acquire(t, service, "order:1", holdfast.WithFencing())
	first := acquire(t, service, "{api}", holdfast.WithLimit(3))
	second := acquire(t, service, "{api}", holdfast.WithLimit(3), holdfast.WithFencing())

	info := inspect(t, operator, "order:1")
	require.Equal(t, []string{one.Owner(), "web-1"}, []string{info.Owner, info.Holder})
	require.Equal(t, one.Token(), info.Token)
	require.Positive(t, info.TTL)
	slots := map[string]int{}
	for _, h := range inspect(t, operator, "{api}").Holders {
		require.Equal(t, holdfast.Kind{Limit: 3, Places: 1}, h.Kind)
		slots[h.Owner] = h.Slots[0]
	}
	require.Equal(t, map[string]int{first.Owner(): first.Slot(), second.Owner(): second.Slot()}, slots)
	require.ElementsMatch(t, []string{"order:1", "{api}"}, listKeys(t, operator, "*"))
	require.Equal(t, []string{"order:1"}, listKeys(t, operator, "order:*"))

	for _, key := range []string{"order:1", "{api}", "free"} {
		require.ErrorIs(t, operator.Break(ctx, key, "web-1/other"), holdfast.ErrNotHeld, key)
	}
	require.NoError(t, operator.Break(ctx, "order:1", one.Owner()))
	require.NoError(t, operator.Break(ctx, "{api}", second.Owner()))
	require.ErrorIs(t, one.Release(), holdfast.ErrLost)
	require.ErrorIs(t, second.Release(), holdfast.ErrLost)
	require.Equal(t, first.Owner(), inspect(t, operator, "{api}").Owner)

	n, err := operator.BreakHolder(ctx, "web-1")
	require.NoError(t, err)
	require.Equal(t, 1, n)
	require.ErrorIs(t, first.Release(), holdfast.ErrLost)
	require.Empty(t, listKeys(t, operator, "*"))
}

func TestOperators(t *testing.T) {
	t.Run("real servers", func(t *testing.T) {
		x := startFleet(t, 3, 0)
		x.servers.do(t, "rpush", "a*:list", "data")
		// A long TTL: frequent renewals could restore a lock while a Break goes from one server to the next.
		operate(t, x, WithDurableInstances(), holdfast.WithTTL(time.Hour), WithNodeTimeout(5*time.Second))
	})
	virtualCase(t, "all up", 3, func(t *testing.T, x *fleet) { operate(t, x) })
	for down := range 3 {
		virtualCase(t, down, 3, func(t *testing.T, x *fleet) {
			x.proxies[down].Down()
			operate(t, x)
		})
	}
}

func TestBreakCancelsHolderOfSameLockerAtOnce(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker()
		k := acquire(t, l, "k")
		start := time.Now()
		require.NoError(t, l.Break(t.Context(), "k", k.Owner()))
		<-k.Context().Done()
		require.Less(t, time.Since(start), time.Second)
		require.Equal(t, holdfast.LossBroken, as[*holdfast.LostError](t, k.Err()).Kind())
		_ = k.Release()
		x.clean(5 * time.Second)
	})
}

// By default go-redis ignores the context while it waits for a reply.
func TestScansEndWithTheirContext(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker())
		x.proxies.hang()
		ctx, cancel := context.WithCancel(t.Context())
		start := time.Now()
		time.AfterFunc(10*time.Millisecond, cancel)
		_, err := l.Jobs(ctx)
		require.ErrorIs(t, err, context.Canceled)
		require.Equal(t, 10*time.Millisecond, time.Since(start))
	})
}
