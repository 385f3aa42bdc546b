package redlock

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// minority gives the lock to the first two of three servers for a time that is not
// renewed, and then restarts the second without its data.
func minority(x *fleet, opts []holdfast.Option) *holdfast.Lock {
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
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			virtual(t, 3, func(t *testing.T, x *fleet) {
				opts := lasting(opts...)
				first := minority(x, opts)
				second, err := x.direct(opts...).TryAcquire(t.Context(), "k")
				require.NoError(t, err)
				require.NoError(t, first.Err(), "both are held, which is the fault")
				require.NoError(t, second.Release())
				require.ErrorIs(t, first.Release(), holdfast.ErrLost)
			})
			virtual(t, 3, func(t *testing.T, x *fleet) {
				const ttl = 2 * time.Second
				opts := append([]holdfast.Option{holdfast.WithTTL(ttl)}, opts...)
				first := minority(x, opts)
				other := x.direct(opts...)
				_, err := other.TryAcquire(t.Context(), "k")
				var young *YoungError
				require.ErrorAs(t, err, &young)
				require.LessOrEqual(t, young.Left, ttl+2*time.Second)
				second := acquire(t, other, "k")
				require.ErrorIs(t, first.Err(), holdfast.ErrLost)
				if first.Token() > 0 {
					require.Greater(t, second.Token(), first.Token())
				}
				require.NoError(t, second.Release())
			})
		})
	}
}

// Who may not wait is told of each fresh instance and how long it has to be up yet, and
// nothing is written to any. Who may wait does, and asks little meanwhile.
func TestYoungInstances(t *testing.T) {
	t.Parallel()
	virtual(t, 5, func(t *testing.T, x *fleet) {
		const ttl = 30 * time.Second
		for _, s := range x.servers {
			s.Restart()
		}
		l := x.locker(holdfast.WithTTL(ttl))
		for _, wait := range []bool{false, true} {
			_, err := l.TryAcquire(t.Context(), "k", holdfast.WithFencing())
			if wait {
				_, err = l.Acquire(t.Context(), "k", holdfast.WithWait(300*time.Millisecond))
			}
			require.ErrorIs(t, err, holdfast.ErrUnavailable)
			require.NotErrorIs(t, err, holdfast.ErrInvalid)
			var q *QuorumError
			require.ErrorAs(t, err, &q)
			require.Zero(t, q.Votes)
			require.Len(t, q.Nodes, 5)
			for i, n := range q.Nodes {
				var young *YoungError
				require.ErrorAs(t, n.Err, &young)
				require.Greater(t, young.Left, ttl/2)
				require.LessOrEqual(t, young.Left, ttl+ttl/100+2*time.Millisecond+time.Second, "up to a second that is not full")
				require.Equal(t, i, n.Index)
				require.ErrorContains(t, err, x.proxies[i].Addr()+": has not been up for long enough to vote, for another ")
			}
		}
		for i, s := range x.servers {
			require.Zero(t, s.Admin().DBSize(t.Context()).Val(), i)
			stats := s.CommandStats()
			require.Zero(t, stats["set"]+stats["script|load"], i)
		}
	})
}

// A minority of fresh instances takes nothing from the others.
func TestYoungMinority(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = 2 * time.Second
		x.servers[2].Kill()
		x.servers[2].Restart()
		l := x.locker(holdfast.WithTTL(ttl))
		for _, opts := range [][]holdfast.Option{nil, {holdfast.WithFencing()}} {
			k, err := l.TryAcquire(t.Context(), "k", opts...)
			require.NoError(t, err)
			renewed(t, 1, k)
			require.NoError(t, k.Release())
		}
		x.clean(patience)
	})
}

// An instance that has been up long enough for short leases has no vote yet for longer
// ones, of another Locker; and a user of long ones does not take the vote from short ones.
func TestVettingIsForOneLength(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl, long = time.Second, 3 * 24 * time.Hour // they have been up for a day
		short, other := x.locker(holdfast.WithTTL(ttl)), x.locker(holdfast.WithTTL(long))
		for _, opts := range [][]holdfast.Option{nil, {holdfast.WithFencing()}} {
			for range 2 {
				_, err := other.TryAcquire(t.Context(), "k", opts...)
				var young *YoungError
				require.ErrorAs(t, err, &young)
				require.Greater(t, young.Left, long-25*time.Hour)
				k := acquire(t, short, "k", opts...)
				require.NoError(t, k.Release())
			}
		}
		_, err := x.locker(holdfast.WithTTL(ttl), WithLongestTTL(long)).TryAcquire(t.Context(), "k")
		var young *YoungError
		require.ErrorAs(t, err, &young)
		x.clean(patience)
	})
}

// Scripts that an operator flushes cost one look at how long the instance has been up, and
// not one per acquisition.
func TestVettingIsRare(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = time.Second
		l := x.locker(holdfast.WithTTL(ttl))
		for _, opts := range [][]holdfast.Option{nil, {holdfast.WithFencing()}} {
			for i := range 5 {
				if i == 1 || i == 3 {
					for _, s := range x.servers {
						require.NoError(t, s.Admin().ScriptFlush(t.Context()).Err())
					}
				}
				if i == 2 || i == 4 {
					for _, p := range x.proxies {
						require.Zero(t, p.CountMatch(faultproxy.Command("INFO")), "scripts are known")
					}
				}
				k := acquire(t, l, "k", opts...)
				x.everywhere(k)
				require.NoError(t, k.Release())
				x.clean(patience)
				for j, p := range x.proxies {
					if i == 1 || i == 3 {
						require.Equal(t, 1, p.CountMatch(faultproxy.Command("INFO")), j)
					}
					p.ResetLog()
				}
			}
		}
	})
}

// An instance that returns takes no token from before: its floor is the moment from which
// it may vote, by its own clock. What is counted there later stands above it.
func TestFloorAfterReturn(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = time.Second
		l := x.locker(holdfast.WithTTL(ttl))
		old := acquire(t, l, "k", holdfast.WithFencing())
		x.everywhere(old)
		require.NoError(t, old.Release())
		s := x.servers[0]
		s.Kill()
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
		counter, err := strconv.ParseInt(s.Admin().Get(t.Context(), fenceOf("k")).Val(), 10, 64)
		require.NoError(t, err)
		require.Greater(t, counter, floor)
	})
}

// An instance that restarts while others wait gets no vote by their waiting, however often
// they ask: here it is the majority's last.
func TestRestartsWhileOthersWait(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = time.Second
		x.servers[2].Kill()
		l, other := x.locker(holdfast.WithTTL(ttl)), x.direct(holdfast.WithTTL(ttl))
		for range 2 {
			k := acquire(t, l, "k", holdfast.WithoutRenewal())
			waits := make(chan error, 1)
			go func() { // ends with the other's turn
				waits <- other.Do(context.WithoutCancel(t.Context()), "k", func(context.Context) error {
					if k.Err() == nil {
						return errors.New("two holders")
					}
					return nil
				}, holdfast.WithWait(patience))
			}()
			x.servers[1].Kill()
			x.servers[1].Restart()
			require.NoError(t, <-waits)
		}
	})
}

// old is a hook under which a server says that it is of an older version.
func old(version string) redistest.Hook {
	return func(cmds []redis.Cmder, send func() error) error {
		err := send()
		if info, ok := cmds[0].(*redis.StringCmd); ok && info.Name() == "info" {
			info.SetVal(strings.Replace(info.Val(), "redis_version:", "redis_version:"+version+"\r\nwas:", 1))
		}
		return err
	}
}

// A server before 7.0 may know its scripts still after a restart, and so would vote at once
// then: it has no vote, unless it forgets nothing else either.
func TestOldServers(t *testing.T) {
	t.Parallel()
	virtual(t, 3, func(t *testing.T, x *fleet) {
		const ttl = time.Second
		for version, ok := range map[string]bool{"5.0.14": false, "6.2.14": false, "": false, "x": false, "7.0.0": true, "10.1": true, "7": true} {
			clients := x.clients(func(o *redis.Options) { o.ContextTimeoutEnabled = true }) // else there are no hooks
			for _, c := range clients {
				c.AddHook(old(version))
			}
			for _, opts := range [][]holdfast.Option{{holdfast.WithTTL(ttl)}, lasting()} {
				durable := len(opts) > 1
				opts = append(opts, WithNodeTimeout(ttl/2)) // a busy machine may be slow to answer
				for _, s := range x.servers {
					require.NoError(t, s.Admin().ScriptFlush(t.Context()).Err())
				}
				l := lockerOn(t, clients, opts...)
				k, err := l.TryAcquire(t.Context(), "k")
				if ok || durable {
					require.NoError(t, err, version)
					require.NoError(t, k.Release())
				} else {
					require.ErrorIs(t, err, holdfast.ErrUnavailable, version)
					require.ErrorContains(t, err, "needs Redis 7.0 or later, or WithDurableInstances", version)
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
		l, _ := x.stored(in, steady(holdfast.WithFencing())...)
		require.NoError(t, acquire(t, l, "k").Release())
		for i, s := range x.servers {
			redistest.Eventually(t, patience, fmt.Sprint("a floor: ", i, database), func() bool {
				return s.Client(in).Exists(t.Context(), floorKey).Val() > 0
			})
		}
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
	} {
		_, s := simLocker(t, simServers(1), &simNet{}, quiet)
		err := (&redisTransport{client: optionsOnly{}, s: s}).checkIdentity(info)
		if err == nil {
			err = forgetsScripts(info)
		}
		require.Equal(t, ok, err == nil, "%q: %v", info, err)
		require.Equal(t, !ok, isFinal(err), info)
	}
}
