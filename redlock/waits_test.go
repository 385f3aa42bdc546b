package redlock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// The tests in this file run on virtual time, except the last two.

// circle lets three processes hold a key each, and wait for the next.
func circle(t *testing.T, x *fleet, opts ...holdfast.Option) (results []<-chan error) {
	for n := range 3 {
		l := x.locker(opts...)
		results = append(results, inBackground(func() error {
			return l.Do(t.Context(), fmt.Sprint("k ", n), func(ctx context.Context) error {
				time.Sleep(100 * time.Millisecond)
				return l.Do(ctx, fmt.Sprint("k ", (n+1)%3), succeed, holdfast.WithWait(8*time.Second))
			})
		}))
	}
	time.Sleep(200 * time.Millisecond)
	return results
}

func TestDeadlockIsResolved(t *testing.T) {
	yields := []error{holdfast.ErrDeadlock, holdfast.ErrNotAcquired}
	for name, c := range map[string]struct {
		option holdfast.Option
		want   []error
	}{
		"fenced": {holdfast.WithFencing(), yields}, "places": {holdfast.WithLimit(1), yields}, "polling": {holdfast.WithoutQueue(), yields},
		"break": {holdfast.WithDeadlockBreak(), []error{holdfast.ErrLost}},
	} {
		for _, frozen := range []int{0, 2} {
			virtualCase(t, fmt.Sprint(name, frozen), 5, func(t *testing.T, x *fleet) {
				results := circle(t, x, c.option)
				x.proxies[:frozen].hang()
				errs := slices.DeleteFunc([]error{<-results[0], <-results[1], <-results[2]}, func(err error) bool { return err == nil })
				require.Len(t, errs, 1)
				for _, want := range c.want {
					require.ErrorIs(t, errs[0], want)
				}
			})
		}
	}
}

// Two of five instances have a whole cycle. That is none of the five, also if two others are silent.
func TestMinorityMakesNoDeadlockUp(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		circle(t, x.only(0, 1), holdfast.WithDeadlockAfter(holdfast.Unlimited))
		x.servers[3:].kill()
		for want, l := range []*holdfast.Locker{x.locker(), x.only(0, 1, 2).locker()} {
			cycles, err := l.Deadlocks(t.Context())
			require.NoError(t, err)
			require.Len(t, cycles, want)
		}
		x.servers[2].Kill()
		_, err := x.locker().Deadlocks(t.Context())
		requireUnavailable(t, err)
	})
}

func TestInspectShowsWaitersAndLabels(t *testing.T) {
	for _, opts := range [][]holdfast.Option{nil, {holdfast.WithLimit(1)}} {
		virtualCase(t, len(opts), 3, func(t *testing.T, x *fleet) {
			labels := map[string]string{"request": "r 17"}
			k := acquire(t, x.locker(holdfast.WithLabels(labels), holdfast.WithTTL(time.Second)), "k", opts...)
			served := queueUp(t, []*holdfast.Locker{x.locker(holdfast.WithHolder("z .001")), x.locker(holdfast.WithHolder("a"), holdfast.WithInspect())})
			time.Sleep(3 * time.Second)
			info := inspect(t, x.locker(), "k")
			require.Equal(t, labels, info.Labels)
			require.Len(t, info.Waiters, 2)
			require.Equal(t, "z .001", info.Waiters[0].Holder)
			require.InDelta(t, 3.2, info.Waiters[0].Waited.Seconds(), 0.01)
			require.NoError(t, k.Release())
			served()
			x.clean(100 * time.Millisecond)
		})
	}
}

// The Break reaches the instances one after the other, with renewals in between or none.
func TestBreakIsFinalAndHeardAtOnce(t *testing.T) {
	for _, every := range []time.Duration{15 * time.Millisecond, 10 * time.Second} {
		for n, opts := range [][]holdfast.Option{nil, {holdfast.WithFencing()}, {holdfast.WithLimit(2)}} {
			virtualCase(t, fmt.Sprint(every, n), 3, func(t *testing.T, x *fleet) {
				k := acquire(t, x.direct(holdfast.WithRenewEvery(every)), "k", opts...)
				for i := range x.proxies {
					x.proxies[i:i+1].always(faultproxy.Script(), faultproxy.DelayRequest(time.Duration(i)*40*time.Millisecond))
				}
				time.Sleep(time.Second)
				require.NoError(t, x.locker().Break(t.Context(), "k", k.Owner()))
				require.ErrorIs(t, k.Err(), holdfast.ErrLost)
				x.clean(100 * time.Millisecond)
			})
		}
	}
}

func TestBreakLeavesWhatItsOwnerHasReleased(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		k := x.hold(x.locker(), "k", holdfast.WithMinHold(patience))
		require.NoError(t, k.Release())
		x.awaitCopies("k", k.Owner()+".kept", 3) // Release waits only for a quorum
		require.ErrorIs(t, x.locker().Break(t.Context(), "k", k.Owner()), holdfast.ErrNotHeld)
		x.awaitCopies("k", k.Owner()+".kept", 3)
	})
}

// A waits for B's lock, and B for a place beside A's. There are vacant ones, but a dead waiter is first.
func TestVacantPlacesAreNoDeadlock(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		two, soon := holdfast.WithLimit(2), holdfast.WithDeadlockAfter(100*time.Millisecond)
		a, b, dead := x.direct(soon), x.direct(soon), x.locker()
		place, other, lock := acquire(t, a, "k", two), acquire(t, a, "k", two), acquire(t, b, "x")
		inBackground(func() error { return acquireErr(t, dead, "k", two) })
		time.Sleep(time.Second)
		x.proxies.down()
		require.NoError(t, other.Release())
		done := inBackground(func() error { return a.Do(place.Context(), "x", succeed) })
		require.NoError(t, b.Do(lock.Context(), "k", succeed, two))
		require.NoError(t, errors.Join(lock.Release(), <-done))
	})
}

func TestBreakOutlastsAnInstanceThatItCannotReach(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		k := x.hold(x.direct(holdfast.WithRenewEvery(15*time.Millisecond)), "k")
		x.proxies[0].Down()
		x.proxies[1:2].always(faultproxy.Script(), faultproxy.DelayRequest(40*time.Millisecond))
		require.NoError(t, x.locker().Break(t.Context(), "k", k.Owner()))
		x.clean(time.Second)
		require.ErrorIs(t, k.Err(), holdfast.ErrLost)
	})
}

func namesMark(cmd []string) bool { return strings.Contains(strings.Join(cmd, " "), "{k}:broken:") }

// denyMark refuses the commands that name the mark of a Break of the key k.
func (x *fleet) denyMark() {
	x.proxies.always(namesMark, faultproxy.Refuse("NOPERM this user has no permissions to access one of the keys used as arguments"))
}

// A renewal runs when the Break has blocked the lock on one of the two servers that it reaches.
func TestRenewalDuringABreakRestoresNothing(t *testing.T) {
	for name, c := range map[string]struct {
		distance time.Duration
		noMark   bool
	}{
		"near":                    {},
		"distant":                 {distance: 200 * time.Millisecond},
		"near, without a mark":    {noMark: true},
		"distant, without a mark": {distance: 200 * time.Millisecond, noMark: true},
	} {
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			y := x.otherWay()
			operator := y.warm(y.locker())
			if c.noMark {
				y.denyMark()
			}
			x.denyChannels()
			k := x.hold(x.locker(holdfast.WithRenewEvery(2*time.Second)), "k")
			renewed(t, 1, k)
			x.proxies.always(faultproxy.Script(), faultproxy.Delay(c.distance))
			y.proxies[2:].down()
			blocks := func(cmd []string) bool { return slices.Contains(cmd, "break") && namesMark(cmd) != c.noMark }
			y.proxies[1:2].once(blocks, faultproxy.DelayRequest(150*time.Millisecond))
			time.Sleep(1900 * time.Millisecond)
			require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
			time.Sleep(5 * time.Second)
			require.ErrorIs(t, k.Err(), holdfast.ErrLost)
		})
	}
}

// A renewal reaches one server only when the Break is over, and the next holder has the lock or has had it.
func TestLateRenewalRestoresNoBrokenLock(t *testing.T) {
	for _, work := range []time.Duration{0, time.Second} {
		for kind, opts := range map[string][]holdfast.Option{"plain": nil, "fenced": {holdfast.WithFencing()}, "place": {holdfast.WithLimit(1)}} {
			virtualCase(t, fmt.Sprint(kind, work), 3, func(t *testing.T, x *fleet) {
				y := x.otherWay()
				operator := y.warm(y.locker())
				x.denyChannels()
				k := acquire(t, x.locker(holdfast.WithRenewEvery(3*time.Second)), "k", opts...)
				renewed(t, 2, k)
				y.proxies[2:].down()
				x.proxies[:1].once(faultproxy.Command("EVALSHA"), faultproxy.DelayRequest(200*time.Millisecond)).await(t)
				time.Sleep(10 * time.Millisecond)
				require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
				require.NoError(t, operator.Do(t.Context(), "k", working(work), opts...))
				time.Sleep(5 * time.Second)
				require.ErrorIs(t, k.Err(), holdfast.ErrLost)
			})
		}
	}
}

func TestRestoreAndBreakWithoutPermissionForTheMark(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		x.denyMark()
		k := x.hold(x.locker(holdfast.WithRenewEvery(time.Second)), "k")
		x.servers[:1].do(t, "del", "k")
		x.everywhere(k)
		require.NoError(t, x.locker().Break(t.Context(), "k", k.Owner()))
		awaitLoss(t, k)
	})
}

func TestDiagnose(t *testing.T) {
	x := startFleet(t, 3, steadyTTL)
	expect := func(clients []redis.UniversalClient, bad bool, want string, opts ...holdfast.Option) {
		t.Helper()
		d, err := userLocker(t, clients, opts...).Diagnose(t.Context())
		require.NoError(t, err)
		text := fmt.Sprint(d.Findings)
		require.Regexp(t, want, text)
		require.NotRegexp(t, "grace|replica", text)
		require.Equal(t, bad, errors.Is(d.Err(), holdfast.ErrUnavailable), text)
	}
	rights := documentedRights(t)
	expect(x.asUser(rights), false, "has all permissions.*majority ok 3 of 3 .* 1 more may fail", holdfast.WithFencing())
	expect(x.asUser(slices.DeleteFunc(rights, func(r string) bool { return strings.HasPrefix(r, "+z") })), false, `needs \+zadd`)
	x.clean(patience)
	expect(x.clients(), false, "no vote for another.*0 of 3", WithLongestTTL(time.Hour))
	expect(x.clients(), true, "declared durable, but", WithDurableInstances())
	x.servers.do(t, "config", "set", "appendonly", "yes", "appendfsync", "always")
	onSlowDisks := []holdfast.Option{WithDurableInstances(), holdfast.WithTTL(time.Minute), WithNodeTimeout(patience)}
	expect(x.clients(), false, "forgets no lock", onSlowDisks...)
	x.servers[2:].do(t, "config", "set", "no-appendfsync-on-rewrite", "yes")
	expect(x.clients(), true, "declared durable, but has no-appendfsync-on-rewrite yes", onSlowDisks...)
	x.servers.do(t, "config", "set", "appendonly", "no")
	expect(x.only(0, 1, 1).clients(), true, "the same server as")
	x.servers[0].Kill()
	expect(x.clients(), false, "does not answer.*If one more server fails")
	x.servers[1:2].do(t, "config", "set", "maxmemory", "100mb", "maxmemory-policy", "allkeys-lru")
	expect(x.clients(), true, x.proxies[1].Addr()+" memory bad")
	x.servers[1].Kill()
	expect(x.clients(), true, "No lock can be taken")
}

// The manual's operator may not load scripts.
func TestOperatorWithoutScriptLoad(t *testing.T) {
	x := startFleet(t, 3, 0)
	k := acquire(t, userLocker(t, x.clients(), WithDurableInstances()), "k")
	operator := userLocker(t, x.asUser(append(documentedRights(t), "-script", "+scan")), WithDurableInstances())
	_, err := operator.Deadlocks(t.Context())
	require.NoError(t, err)
	require.NoError(t, operator.Break(t.Context(), "k", k.Owner()))
	awaitLoss(t, k)
}

// No release has loaded the script that blocks a lock.
func TestFirstBreakOnASlowNetwork(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l, k := x.warm(x.locker()), x.hold(x.direct(), "k")
		_, err := l.Inspect(t.Context(), "k")
		require.NoError(t, err)
		x.proxies.slow(200 * time.Millisecond)
		require.NoError(t, l.Break(t.Context(), "k", k.Owner()))
	})
}

// The Locker would write them only with the first renewal.
func TestLabelsComeWithTheGrant(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		labels := map[string]string{"job": "export"}
		l := x.locker(holdfast.WithLabels(labels))
		k := tryAcquire(t, l, "k")
		time.Sleep(100 * time.Millisecond)
		info, err := l.Inspect(t.Context(), "k")
		require.NoError(t, err)
		require.Equal(t, labels, info.Labels)
		require.NoError(t, k.Release())
	})
}
