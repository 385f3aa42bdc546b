package redlock

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// childLocker returns a child's Locker on the servers that its parent names.
func childLocker(opts ...holdfast.Option) *holdfast.Locker {
	var clients []redis.UniversalClient
	for addr := range strings.SplitSeq(os.Getenv("ADDRS"), ",") {
		clients = append(clients, redis.NewClient(&redis.Options{Addr: addr}))
	}
	l, err := New(clients, append([]holdfast.Option{quiet}, opts...)...)
	check(err)
	return l
}

func check(err error) {
	if err != nil {
		fmt.Println("error:", err)
		os.Exit(1)
	}
}

// addrsOf is ADDRS for a child: those of servers, or of their proxies.
func addrsOf[T interface{ Addr() string }](targets []T) string {
	var all []string
	for _, target := range targets {
		all = append(all, target.Addr())
	}
	return "ADDRS=" + strings.Join(all, ",")
}

// childHolder holds a lock and, for each line that it reads, says what it believes.
func childHolder() {
	l := childLocker(brief()...)
	k, err := l.Acquire(context.Background(), "k")
	check(err)
	fmt.Println("held", k.Owner())
	in := bufio.NewScanner(os.Stdin)
	for in.Scan() {
		first := k.Err() // before anything else can have run
		<-k.Context().Done()
		cause := context.Cause(k.Context())
		released := k.Release()
		for errors.Is(released, holdfast.ErrUnavailable) { // past its validity a lock waits only a moment for the answers
			released = k.Release()
		}
		fmt.Printf("lost=%t cause=%t release=%t\n", errors.Is(first, holdfast.ErrLost), errors.Is(cause, holdfast.ErrLost),
			errors.Is(released, holdfast.ErrLost))
	}
}

// An instance that has forgotten the lock gets it back while a majority has it, and
// so does the next one; the lock is held on. One that has restarted gets it when it has
// been up for long enough, and not before: until then it has no vote. A fenced lock stays
// away from that one, which takes only tokens younger than its return; the next is there.
func TestForgottenLock(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := startFleet(t, 3, briefTTL)
	l := x.locker(brief()...)
	plain, fenced := acquire(t, l, "plain"), acquire(t, l, "fenced", holdfast.WithFencing())
	for i := range 6 {
		x.everywhere(plain)
		x.everywhere(fenced)
		require.NoError(t, x.servers[i%3].Admin().Del(t.Context(), "plain", "fenced", "{fenced}:fence").Err())
	}
	x.everywhere(plain)
	x.everywhere(fenced)
	x.servers[0].Kill()
	renewed(t, 2, plain, fenced)
	x.servers[0].Restart()
	redistest.Eventually(t, patience, "the restarted one has both", func() bool {
		<-time.After(100 * time.Millisecond)
		next := acquire(t, l, "next", holdfast.WithFencing())
		defer func() { require.NoError(t, next.Release()) }()
		return slices.Contains(x.having("plain", plain.Owner()), 0) && slices.Contains(x.having("next", next.Owner()), 0)
	})
	info := x.servers[0].Admin().Info(t.Context(), "server").Val()
	up, err := strconv.Atoi(wire.InfoField(info, "uptime_in_seconds"))
	require.NoError(t, err)
	require.GreaterOrEqual(t, up, int(briefTTL/time.Second), "one of them may not be full")
	renewed(t, 1, plain, fenced)
	require.NoError(t, plain.Release())
	require.NoError(t, fenced.Release())
	x.clean(patience)
}

// A holder that was stopped for longer than its validity knows it at its
// first look. It brings no key back, and leaves alone what others have had since.
func TestStoppedHolder(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := startFleet(t, 3, briefTTL)
	for _, retaken := range []bool{false, true} {
		stoppedHolder(t, x, retaken)
	}
}

func stoppedHolder(t *testing.T, x *fleet, retaken bool) {
	p := redistest.Child(t, "holder", addrsOf(x.servers))
	_, owner, held := strings.Cut(p.ReadLine(patience), "held ")
	require.True(t, held)
	x.awaitCopies("k", owner, len(x.servers)) // it has nothing more to send to any
	p.Stop()
	l := x.direct(brief()...)
	k := acquire(t, l, "k") // waits for the child's lease to end
	if !retaken {
		require.NoError(t, k.Release())
		require.NoError(t, l.Close()) // waits for the requests that are still in flight to the third server
		x.clean(patience)
	}
	x.servers.resetStats()
	_, err := fmt.Fprintln(p.Stdin, "look")
	require.NoError(t, err)
	p.Cont()
	require.Equal(t, "lost=true cause=true release=true", p.ReadLine(patience))
	if retaken {
		require.NoError(t, k.Err())
		require.NoError(t, k.Release())
		return
	}
	require.Zero(t, x.servers.calls("set"), "nothing is brought back")
}

// rounds is how often each child takes the lock.
const rounds = 4

// Children compete for two keys. Each reports to a server of its own kind, which is not
// one of those that vote: who is inside, and in which order with which tokens.
func childVoter() {
	l := childLocker(lasting(WithNodeTimeout(time.Second), holdfast.WithFencing())...)
	judge := redis.NewClient(&redis.Options{Addr: os.Getenv("JUDGE")})
	key, ctx := os.Getenv("KEY"), context.Background()
	fmt.Println("ready")
	check(judge.BLPop(ctx, 0, "start").Err())
	for range rounds {
		k, err := l.Acquire(ctx, key, holdfast.WithWait(time.Minute))
		check(err)
		inside, err := judge.Incr(ctx, "inside:"+key).Result()
		check(err)
		check(judge.RPush(ctx, "tokens:"+key, fmt.Sprint(int64(k.Token()))).Err())
		left, err := judge.Decr(ctx, "inside:"+key).Result()
		check(err)
		if valid := k.Err() == nil; valid && (inside != 1 || left != 0) {
			check(fmt.Errorf("%d inside, %d left", inside, left))
		} else if !valid {
			check(judge.Incr(ctx, "lost").Err())
		}
		_ = k.Release()
	}
	check(l.Close())
	fmt.Println("done")
}

// Processes compete for two keys on five instances, with votes split
// all the time; then also with one instance killed and one that hangs. There are never
// two inside, tokens grow in the order of holding, and everybody is served.
func TestProcessesCompete(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const processes = 8
	x := startFleet(t, 5, 0)
	judge := redistest.Start(t)
	a := judge.Admin()
	for _, faulty := range []bool{false, true} {
		if faulty {
			x.servers[0].Kill()
			x.proxies[1].Hang()
		}
		require.NoError(t, a.FlushAll(t.Context()).Err())
		var children []*redistest.Process
		for i := range processes {
			children = append(children, redistest.Child(t, "voter", addrsOf(x.proxies), "JUDGE="+judge.Addr(), fmt.Sprint("KEY=k", i%2)))
		}
		for _, p := range children {
			require.Equal(t, "ready", p.ReadLine(time.Minute))
		}
		require.NoError(t, a.RPush(t.Context(), "start", slices.Repeat([]string{"go"}, processes)).Err())
		for _, p := range children {
			require.Equal(t, "done", p.ReadLine(2*time.Minute))
			require.Zero(t, p.Wait())
		}
		lost, _ := a.Get(t.Context(), "lost").Int()
		for _, key := range []string{"k0", "k1"} {
			tokens := a.LRange(t.Context(), "tokens:"+key, 0, -1).Val()
			require.Len(t, tokens, processes/2*rounds)
			for i := 1; i < len(tokens) && lost == 0; i++ { // 16 digits each: texts compare as numbers
				require.Greater(t, tokens[i], tokens[i-1], key)
			}
		}
	}
	x.proxies[1].Heal()
	x.servers[0].Restart()
	x.clean(patience)
}
