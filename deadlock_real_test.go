package holdfast

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// childService is one of three services of an outage: it holds one lock and then wants that of
// the next. Told of a deadlock it gives all back and tries again.
func childService() {
	log := slog.New(slog.NewTextHandler(os.Stdout, nil))
	l := childLocker(WithTTL(time.Hour), WithHolder(os.Getenv("NAME")), WithLogger(log))
	keys := strings.Split(os.Getenv("KEYS"), " ")
	ready := false
	work := func() error {
		return l.Do(context.Background(), keys[0], func(ctx context.Context) error {
			if !ready {
				ready = true
				fmt.Println("holds", keys[0])
				var line string
				_, err := fmt.Scanln(&line) // until all hold theirs
				check(err)
			}
			return l.Do(ctx, keys[1], noWork)
		})
	}
	err := work()
	for ; errors.Is(err, ErrDeadlock); err = work() {
		fmt.Println("yields")
	}
	check(err)
	check(l.Close())
	fmt.Println("done")
}

// An outage that once took 47 minutes: three services hold one lock each and wait for
// another's, one of them is paused, and replies are lost. It resolves itself long before a lease ends, and
// a line of a log names the whole cycle.
func TestOutageResolvesItself(t *testing.T) {
	t.Parallel()
	redistest.Long(t)
	s := redistest.Start(t)
	proxy := faultproxy.New(t, s.Addr())
	names, keys := []string{"orders", "stock", "billing"}, []string{"order:7", "sku:9", "invoice:3"}
	services := make([]*redistest.Process, len(names))
	for i, name := range names {
		services[i] = redistest.Child(t, "service", "ADDR="+proxy.Addr(), "NAME="+name, "KEYS="+keys[i]+" "+keys[(i+1)%3])
		require.Equal(t, "holds "+keys[i], services[i].ReadLine(patience))
	}
	proxy.Inject(faultproxy.Rule{Match: isScript, Times: 2, Do: faultproxy.DropReplyAndClose()})
	for i, p := range services {
		proceed(t, p)
		if i == 1 {
			p.Stop()
			time.Sleep(300 * time.Millisecond)
			p.Cont()
		}
	}
	yields, told := 0, 0
	for _, p := range services {
		for line := p.ReadLine(patience); line != "done"; line = p.ReadLine(patience) {
			if strings.Contains(line, "yields") {
				yields++
			}
			if strings.Contains(line, "deadlock") {
				told++
				for i := range names {
					require.Contains(t, line, fmt.Sprintf(`\"%s\" holds \"%s\" and waits for \"%s\"`, names[i], keys[i], keys[(i+1)%3]))
				}
			}
		}
	}
	require.Positive(t, told)
	require.Positive(t, yields)
	require.Empty(t, s.Admin().Keys(t.Context(), "*:waits").Val())
}

// A member of a cycle that dies frees the others when its lease has ended; nobody yields to it
// in vain for ever.
func TestDeadlockWithAKilledProcess(t *testing.T) {
	t.Parallel()
	redistest.Long(t)
	s := redistest.Start(t)
	p := redistest.Child(t, "service", "ADDR="+s.Addr(), "NAME=dead", "KEYS=a b")
	require.Equal(t, "holds a", p.ReadLine(patience))
	l := newTestLocker(t, s.Client(), WithTTL(time.Hour))
	b := hold(t, l, "b")
	proceed(t, p)
	redistest.Eventually(t, patience, "it waits for b, and says so", func() bool {
		return s.Admin().Exists(t.Context(), "{a}:waits").Val() == 1
	})
	p.Kill()
	require.NoError(t, s.Admin().PExpire(t.Context(), "a", 2*time.Second).Err())
	a, err := l.Acquire(b.Context(), "a", WithWait(patience))
	if err != nil { // its record was still there: aborting is harmless
		require.ErrorIs(t, err, ErrDeadlock)
		require.NoError(t, b.Release())
		a = hold(t, l, "a", WithWait(patience))
	}
	require.NoError(t, a.Release())
}

// On a Cluster, where the locks of a cycle are on different servers.
func TestDeadlockOnACluster(t *testing.T) {
	t.Parallel()
	set := redistest.StartCluster(t, 3)
	for _, breaks := range []bool{false, true} {
		opts := []Option{WithDeadlockAfter(200 * time.Millisecond)}
		if breaks {
			opts = append(opts, WithDeadlockBreak())
		}
		opts = append(opts, WithPrefix(fmt.Sprint(breaks, ":")))
		held, got := waitInCycle(t, func() redis.UniversalClient { return set.Client() }, 3, 0, opts...)
		losses := 0
		for range held {
			r := <-got
			if r.err == nil {
				require.NoError(t, r.k.Release())
			} else if !breaks {
				require.ErrorIs(t, r.err, ErrDeadlock)
			}
			// With breaks one has lost what it held. It may have got its second lock before it heard.
			if err := held[r.flow].Release(); err != nil {
				require.ErrorIs(t, err, ErrLost)
				losses++
			} else if breaks {
				require.NoError(t, r.err)
			}
		}
		require.Equal(t, map[bool]int{true: 1}[breaks], losses)
	}
}

// A flow without nested locks sends nothing for all this, however long it waits.
func TestDeadlockDetectionIsQuiet(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t), WithDeadlockAfter(20*time.Millisecond))
		k := hold(t, l, "k")
		ran := n.costs(func() { acquire(t.Context(), l, "k", WithWait(300*time.Millisecond)).fails(t, ErrNotAcquired) })
		require.Zero(t, ran["hgetall"])
		requireNoWaits(t, m)
		require.NoError(t, k.Release())
	})
}

// Where the server forbids what is needed, waiting goes on without it.
func TestDeadlockDetectionWithoutRights(t *testing.T) {
	c := aclUser(t, parallelServer(t), "~locks:*", "~{locks:*", "&holdfast:*", "+@all", "-hgetall", "-hset", "-time")
	l := newTestLocker(t, c, WithPrefix("locks:"), WithDeadlockAfter(20*time.Millisecond))
	a := hold(t, l, "a", WithoutRenewal())
	hold(t, l, "b", WithoutRenewal())
	_, err := l.Acquire(a.Context(), "b", WithWait(300*time.Millisecond))
	require.NotErrorIs(t, err, ErrDeadlock)
	require.Error(t, err)
}

// A lock that was broken to end a deadlock, by a command whose answer was lost, is no longer believed
// held either.
func TestDeadlockBreakWithoutAnswer(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		oldest := memLocker(t, m, WithTTL(time.Hour), WithDeadlockAfter(deadlockAfter))
		youngest := newTestLocker(t, n.client(t), WithTTL(time.Hour), WithDeadlockAfter(deadlockAfter), WithDeadlockBreak())
		a := hold(t, oldest, "a")
		time.Sleep(time.Millisecond)
		b := hold(t, youngest, "b")
		lost := n.onNext(releases(a), faultproxy.DropReplyAndClose())
		done := acquiring(a.Context(), oldest, "b") // ends with a
		got := holdIn(t, b.Context(), youngest, "a", WithWait(20*time.Second))
		require.Equal(t, 1, lost.Fired())
		require.ErrorIs(t, (<-done).err, ErrLost)
		lostBecause(t, a, LostBroken)
		require.NoError(t, got.Release())
		require.NoError(t, b.Release())
	})
}
