package redlock

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redis/keyspace"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/lua"
)

// holdAndRestart gives the lock to the first two of three servers for a time that is not
// renewed, and then restarts the second without its data.
func holdAndRestart(x *fleet, opts []holdfast.Option) *holdfast.Lock {
	x.t.Helper()
	holder := x.locker(opts...)
	x.proxies[2].Down()
	k := acquire(x.t, holder, "k", holdfast.WithoutRenewal())
	require.Equal(x.t, []int{0, 1}, x.having("k", k.Owner()))
	x.servers[1].Restart()
	time.Sleep(time.Second) // by then it is known that the third was not reached, and the second has ended its connections
	return k
}

// An instance that forgot its vote in a restart makes two holders at once if it
// votes again at once, which is what WithDurableInstances allows; with what is the default
// the second gets the lock when the first has lost it.
func TestForgottenVote(t *testing.T) {
	for name, opts := range map[string][]holdfast.Option{"plain": nil, "fenced": {holdfast.WithFencing()}} {
		virtualCase(t, name+" durable", 3, func(t *testing.T, x *fleet) {
			opts := lasting(opts...)
			first := holdAndRestart(x, opts)
			second := tryAcquire(t, x.direct(opts...), "k")
			require.NoError(t, first.Err(), "both are held, which is the fault")
			require.NoError(t, second.Release())
			require.ErrorIs(t, first.Release(), holdfast.ErrLost)
		})
		virtualCase(t, name, 3, func(t *testing.T, x *fleet) {
			const ttl = 2 * time.Second
			opts := append([]holdfast.Option{holdfast.WithTTL(ttl)}, opts...)
			first := holdAndRestart(x, opts)
			other := x.direct(opts...)
			young := as[*YoungError](t, tryErr(t, other, "k"))
			require.LessOrEqual(t, young.Left, ttl+2*time.Second)
			second := acquire(t, other, "k")
			require.ErrorIs(t, first.Err(), holdfast.ErrLost)
			if first.Token() > 0 {
				require.Greater(t, second.Token(), first.Token())
			}
			require.NoError(t, second.Release())
		})
	}
}

// TryAcquire tells of each fresh instance and how long it has to be up yet, and
// nothing is written to any. A waiter waits, and asks little meanwhile.
func TestYoungInstances(t *testing.T) {
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const ttl = 30 * time.Second
		x.servers.restart()
		l := x.locker(holdfast.WithTTL(ttl))
		for _, err := range []error{tryErr(t, l, "k", holdfast.WithFencing()), acquireErr(t, l, "k", holdfast.WithWait(300*time.Millisecond))} {
			requireUnavailable(t, err)
			q := as[*QuorumError](t, err)
			require.Zero(t, q.Votes)
			require.Len(t, q.Nodes, 5)
			for i, n := range q.Nodes {
				young := as[*YoungError](t, n.Err)
				require.Greater(t, young.Left, ttl/2)
				require.LessOrEqual(t, young.Left, ttl+ttl/100+2*time.Millisecond+time.Second, "up to a second that is not full")
				require.Equal(t, i, n.Index)
				require.ErrorContains(t, err, x.proxies[i].Addr()+": has not been up for long enough to vote, for another ")
			}
		}
		for i, s := range x.servers {
			require.Zero(t, s.Admin().DBSize(t.Context()).Val(), i)
		}
		require.Zero(t, x.servers.calls("set", "script|load"))
	})
}

// A minority of fresh instances takes nothing from the others.
func TestYoungMinority(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = 2 * time.Second
		x.servers[2].Restart()
		l := x.locker(holdfast.WithTTL(ttl))
		for _, opts := range plainAndFenced {
			k := tryAcquire(t, l, "k", opts...)
			renewed(t, 1, k)
			require.NoError(t, k.Release())
		}
		x.clean(patience)
	})
}

// An instance that has been up long enough for short leases has no vote yet for longer
// ones, of another Locker; and a user of long ones does not take the vote from short ones.
func TestVettingIsForOneLength(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl, long = time.Second, 3 * 24 * time.Hour // they have been up for a day
		short, other := x.locker(holdfast.WithTTL(ttl)), x.locker(holdfast.WithTTL(long))
		for _, opts := range plainAndFenced {
			for range 2 {
				young := as[*YoungError](t, tryErr(t, other, "k", opts...))
				require.Greater(t, young.Left, long-25*time.Hour)
				k := acquire(t, short, "k", opts...)
				require.NoError(t, k.Release())
			}
		}
		require.ErrorAs(t, tryErr(t, x.locker(holdfast.WithTTL(ttl), WithLongestTTL(long)), "k"), new(*YoungError))
		x.clean(patience)
	})
}

// Another version has loaded the same accept.lua as ours, but another pass.lua.
func TestUpgradeLoadsTheNewRelease(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		l := x.locker(holdfast.WithFencing())
		vetted := fmt.Sprintf("\n-- only after %d ms, in database 0", storeOf(l).maturity.Milliseconds())
		for _, oldMark := range []string{vetted + "\n", vetted + ", and with pass.lua\n"} {
			x.servers.do(t, "script", "load", lua.Accept+oldMark)
		}
		for range 2 {
			x.proxies.resetLog()
			require.NoError(t, l.Do(t.Context(), "k", working(10*time.Millisecond)))
			time.Sleep(time.Second)
		}
		require.Equal(t, 2, x.proxies.maxCount(faultproxy.Script()), "one script acquires, and one releases")
	})
}

// Scripts that an operator flushes cost one look at how long the instance has been up, and
// not one per acquisition.
func TestVettingIsRare(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = time.Second
		l := x.locker(holdfast.WithTTL(ttl))
		for _, opts := range plainAndFenced {
			requireLooks := func(want int) {
				x.proxies.resetLog()
				require.NoError(t, x.hold(l, "k", opts...).Release())
				x.clean(patience)
				for i, p := range x.proxies {
					require.Equal(t, want, p.Count("INFO"), i)
				}
			}
			require.NoError(t, x.hold(l, "first contact", opts...).Release())
			for range 2 {
				x.servers.do(t, "script", "flush")
				requireLooks(1)
				requireLooks(0) // the scripts are known
			}
		}
	})
}

// An instance that returns takes no token from before: its floor is the moment from which
// it may vote, by its own clock. What is counted there later stands above it.
func TestFloorAfterReturn(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = time.Second
		l := x.locker(holdfast.WithTTL(ttl))
		old := x.hold(l, "k", holdfast.WithFencing())
		require.NoError(t, old.Release())
		s := x.servers[0]
		s.Restart()
		started := s.Admin().Time(t.Context()).Val()
		redistest.Eventually(t, patience, "it votes again", func() bool {
			time.Sleep(100 * time.Millisecond)
			k := acquire(t, l, "k", holdfast.WithFencing())
			defer func() { require.NoError(t, k.Release()) }()
			synctest.Wait() // all have answered
			require.Greater(t, k.Token(), old.Token())
			return len(x.having("k", k.Owner())) == 3
		})
		floor, err := s.Admin().Get(t.Context(), floorKey).Int64()
		require.NoError(t, err)
		require.Greater(t, floor, int64(old.Token()))
		lead := time.UnixMicro(floor).Sub(started)
		require.Greater(t, lead, ttl-2*time.Second, "a second that is not full, and one that is cut off")
		require.Less(t, lead, ttl+3*time.Second)
		counter, err := s.Admin().Get(t.Context(), keyspace.Fence("k")).Int64()
		require.NoError(t, err)
		require.Greater(t, counter, floor)
	})
}

// Without its time an instance gets no floor, and might accept a token from before a restart.
func TestNoFencedVoteWithoutAFloor(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		x.proxies.always(faultproxy.Command("TIME"), faultproxy.Refuse("NOPERM no time"))
		err := tryErr(t, x.locker(), "k", holdfast.WithFencing())
		requireUnavailable(t, err)
		require.ErrorContains(t, err, "NOPERM no time")
	})
}

// An instance that restarts while others wait gets no vote by their waiting, however often
// they ask: here it is the majority's last.
func TestRestartsWhileOthersWait(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = time.Second
		x.servers[2].Kill()
		l, other := x.locker(holdfast.WithTTL(ttl)), x.direct(holdfast.WithTTL(ttl))
		for range 2 {
			k := acquire(t, l, "k", holdfast.WithoutRenewal())
			got := startWaiter(t, other, "k")
			x.servers[1].Restart()
			next := <-got
			require.Error(t, k.Err(), "two holders")
			require.NoError(t, next.Release())
		}
	})
}

// claimsVersion is a hook under which a server says that it is of an older version.
func claimsVersion(version string) redistest.Hook {
	return func(cmds []redis.Cmder, send func() error) error {
		err := send()
		if info, ok := cmds[0].(*redis.Cmd); ok && info.Name() == "info" {
			text, _ := info.Text()
			info.SetVal(strings.Replace(text, "redis_version:", "redis_version:"+version+"\r\nwas:", 1))
		}
		return err
	}
}

// A server before 7.0 may know its scripts still after a restart, and so would vote at once
// then: it has no vote, unless it forgets nothing else either.
func TestOldServers(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = time.Second
		for version, ok := range map[string]bool{"5.0.14": false, "6.2.14": false, "": false, "x": false, "7.0.0": true, "10.1": true, "7": true} {
			clients := x.hooked(claimsVersion(version))
			for _, opts := range [][]holdfast.Option{{holdfast.WithTTL(ttl)}, lasting()} {
				durable := len(opts) > 1
				x.servers.do(t, "script", "flush")
				l := lockerOn(t, clients, opts...)
				k, err := l.TryAcquire(t.Context(), "k")
				if ok || durable {
					require.NoError(t, err, version)
					require.NoError(t, k.Release())
				} else {
					require.ErrorIs(t, err, holdfast.ErrUnavailable, version)
					require.ErrorContains(t, err, "needs Redis 7.0 or later. To keep this version, make every server sync each write to disk, and pass WithDurableInstances", version)
				}
			}
		}
		x.clean(patience)
	})
}

// Services may use the same instances with different databases. A server knows its scripts in all of them; but it has
// a vote only where it has a floor, or it would take old tokens there after a restart.
func floorOfEachDatabase(t *testing.T, x *fleet) {
	for database := range 3 {
		in := func(o *redis.Options) { o.DB = database }
		l := lockerOn(t, x.clients(in), steady(holdfast.WithFencing())...)
		k := acquire(t, l, "k") // and held, or a slow instance might never be asked
		for i, s := range x.servers {
			redistest.Eventually(t, patience, fmt.Sprint("a floor: ", i, database), func() bool {
				return s.Client(in).Exists(t.Context(), floorKey).Val() > 0
			})
		}
		require.NoError(t, k.Release())
	}
}

// What a server says of itself decides whether it can be an instance, and have a vote.
func TestWhatServersSay(t *testing.T) {
	for info, ok := range map[string]bool{
		"redis_version:7.0.15\r\nredis_mode:standalone\r\n":                                           true,
		"redis_version:7.2.4\r\nserver_name:valkey\r\nvalkey_version:8.1.0\r\nserver_mode:standalone": true,
		"redis_version:7.2.4\r\nserver_name:valkey\r\nvalkey_version:8.1.0\r\nserver_mode:cluster":    false,
		"redis_version:7.0.15\r\nredis_mode:cluster\r\n":                                              false,
		"redis_version:7.4.0\r\ndragonfly_version:df-v1.30.0\r\nredis_mode:standalone\r\n":            false, // keeps scripts in snapshots
		"redis_version:7.0.0\r\nkvrocks_version:2.15.0\r\nredis_mode:standalone\r\n":                  false, // keeps scripts on disk
	} {
		s := storeOf(simLocker(t, simServers(1), &simNet{}))
		err := cmp.Or(offline(s).checkIdentity(info), forgetsScripts(info))
		require.Equal(t, ok, err == nil, "%q: %v", info, err)
		require.Equal(t, !ok, isFinal(err), info)
	}
}

func TestYoungServerIsNotAskedAgainBeforeItHasAVote(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		x.servers[2].Restart()
		l := x.locker()
		for i := range 5 {
			x.proxies.resetLog()
			k := tryAcquire(t, l, "k")
			time.Sleep(10 * time.Millisecond)
			require.NoError(t, k.Release())
			require.Equal(t, i == 0, x.proxies[2].Count("INFO") > 0, i)
		}
	})
}

func TestServerThatHidesItsUptimeHasNoVote(t *testing.T) {
	virtual(t, 1, func(t *testing.T, x *fleet) {
		info := "# Server\r\nredis_version:7.2.0\r\nredis_mode:standalone\r\nrun_id:a\r\n"
		x.proxies.always(faultproxy.Command("INFO"), faultproxy.Raw(faultproxy.BulkReply(info)))
		err := tryErr(t, x.locker(), "k")
		requireUnavailable(t, err)
		require.ErrorContains(t, err, "uptime_in_seconds")
	})
}

func TestNoVoteIsTakenWhileAMajorityIsKnownToBeYoung(t *testing.T) {
	virtual(t, 3, func(t *testing.T, x *fleet) {
		x.servers[1:].restart()
		l := x.locker()
		requireUnavailable(t, tryErr(t, l, "k"))
		time.Sleep(time.Second)
		x.proxies.resetLog()
		q := as[*QuorumError](t, tryErr(t, l, "k"))
		require.Zero(t, x.proxies.maxCount(faultproxy.Script()))
		require.ErrorIs(t, q.Nodes[0].Err, errNotAwaited)
		require.ErrorAs(t, q.Nodes[1].Err, new(*YoungError))
	})
}

func TestRefusalOfInfoIsShown(t *testing.T) {
	virtual(t, 1, func(t *testing.T, x *fleet) {
		l := x.warm(x.locker())
		x.servers.do(t, "script", "flush")
		x.proxies.always(faultproxy.Command("INFO"), faultproxy.Refuse("NOPERM no right to run INFO"))
		require.ErrorContains(t, tryErr(t, l, "k"), "no right to run INFO")
	})
}
