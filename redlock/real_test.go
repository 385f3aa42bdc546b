package redlock

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
)

// steady are options for locks on real servers that are not said to be durable: what is held is not lost to a busy
// machine.
func steady(more ...holdfast.Option) []holdfast.Option {
	return append([]holdfast.Option{
		holdfast.WithTTL(steadyTTL), WithNodeTimeout(5 * time.Second), holdfast.WithRenewEvery(100 * time.Millisecond),
	}, more...)
}

const steadyTTL = 30 * time.Second

// brief are options for such as have to end.
func brief(more ...holdfast.Option) []holdfast.Option {
	return steady(append([]holdfast.Option{holdfast.WithTTL(briefTTL), WithNodeTimeout(time.Second)}, more...)...)
}

const briefTTL = 4 * time.Second

// What memredis does is believed because real servers do it too: here are locks on such as come with
// all defaults, which have votes when they have been up for long enough.
func TestRealServers(t *testing.T) {
	t.Parallel()
	x := startFleet(t, 3, steadyTTL)
	for name, test := range map[string]func(*testing.T, *fleet){
		"lifecycle": lifecycle, "rights": documentedUser, "databases": floorOfEachDatabase, "large value": largeValue,
	} {
		t.Run(name, func(t *testing.T) { test(t, x.with(t)) })
	}
}

// A whole life: taken on all, renewed, healed, given up on all.
func lifecycle(t *testing.T, x *fleet) {
	l, other := x.locker(steady()...), x.locker(steady()...)
	k := x.hold(l, "k")
	require.Error(t, tryErr(t, other, "k"))
	require.NoError(t, x.servers[1].Admin().FlushDB(t.Context()).Err())
	x.everywhere(k)
	renewed(t, 3, k)
	require.NoError(t, k.Release())
	require.NoError(t, acquire(t, other, "k").Release())
	x.clean(patience)
}

func TestMinHoldOnFullServers(t *testing.T) {
	t.Parallel()
	x := startFleet(t, 3, 0)
	l := x.locker(steady(WithDurableInstances(), holdfast.WithMinHold(steadyTTL))...)
	locks := []*holdfast.Lock{
		x.hold(l, "plain"), acquire(t, l, "fenced", holdfast.WithFencing()), acquire(t, l, "place", holdfast.WithLimit(2)),
	}
	x.servers.do(t, "config", "set", "maxmemory", "1")
	for _, k := range locks {
		require.NoError(t, k.Release(), k.Key())
	}
	require.GreaterOrEqual(t, len(x.having("plain", locks[0].Owner()+".kept")), 2)
}
