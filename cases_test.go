package holdfast

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// Whatever comes of it, Release leaves no goroutine behind, as the bubble proves, and a
// Locker that is not used has none.
func TestNoGoroutineIsLeft(t *testing.T) {
	networkBubble(t, func(t *testing.T, m *miniredis.Miniredis, n *network) {
		l := newTestLocker(t, n.client(t, retries(-1)), WithTTL(5*time.Second))
		warm(t, l)
		for i := range 100 {
			key := fmt.Sprint("k", i)
			k := hold(t, l, key)
			switch i % 4 {
			case 1:
				m.Del(key)
			case 2:
				require.NoError(t, m.Set(key, "x/1"))
			case 3:
				n.Inject(faultproxy.Rule{Match: faultproxy.Script(), Times: 1, Do: faultproxy.Cut()})
			}
			err := k.Release()
			if i%4 == 1 || i%4 == 2 {
				require.ErrorIs(t, err, ErrLost)
			} else {
				require.NoError(t, err)
			}
		}
		idleSoon(t, l)
	})
}

// childJob runs jobs under a lock, and says if another ran.
func childJob() {
	c := redis.NewClient(&redis.Options{Addr: os.Getenv("ADDR")})
	l, err := New(c, WithTTL(time.Hour))
	check(err)
	for range 10 {
		check(l.Do(context.Background(), "job", func(ctx context.Context) error {
			f, err := os.OpenFile(os.Getenv("FILE"), os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
			if err != nil {
				return fmt.Errorf("another job runs: %w", err)
			}
			time.Sleep(10 * time.Millisecond)
			return errors.Join(f.Close(), os.Remove(f.Name()), ctx.Err())
		}))
	}
	fmt.Println("done")
}

// Do keeps the lock for the whole callback, in three processes at once.
func TestJobsDoNotOverlap(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	file := "FILE=" + t.TempDir() + "/running"
	var children []*redistest.Process
	for range 3 {
		children = append(children, redistest.Child(t, "job", "ADDR="+s.Addr(), file))
	}
	for _, p := range children {
		require.Equal(t, "done", p.ReadLine(patience))
	}
}

// A fence counter that is gone, or is no counter, is an answer, never a
// wrong token and never a lock without one.
func TestFenceCounterGone(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	a := s.Admin()
	l := newTestLocker(t, s.Client(), WithFencing())
	k, err := l.Acquire(t.Context(), "k")
	require.NoError(t, err)
	require.NoError(t, a.Del(t.Context(), "{k}:fence").Err())
	require.NoError(t, k.Extend(t.Context(), time.Minute))
	require.NoError(t, k.Release())
	for _, set := range []func(){
		func() { a.HSet(t.Context(), "{k}:fence", "f", "v") },
		func() { a.Set(t.Context(), "{k}:fence", "words", 0) },
		func() { a.Set(t.Context(), "{k}:fence", "9223372036854775807", 0) },
	} {
		a.Del(t.Context(), "{k}:fence")
		set()
		_, err = l.Acquire(t.Context(), "k")
		require.ErrorIs(t, err, ErrUnavailable)
		require.Zero(t, a.Exists(t.Context(), "k").Val(), "nothing was taken")
	}
	// The counter is gone when the repeated try of an owner asks for its token.
	store := l.Store()
	a.Del(t.Context(), "{k}:fence")
	r := Request{Lease: Lease{Key: "k", Owner: "x/1", TTL: time.Minute}, Fencing: true}
	first, err := store.Acquire(t.Context(), r)
	require.NoError(t, err)
	again, err := store.Acquire(t.Context(), r)
	require.NoError(t, err)
	require.Equal(t, first.Token, again.Token)
	require.InDelta(t, time.Minute, again.Left, float64(time.Second))
	a.Del(t.Context(), "{k}:fence")
	_, err = store.Acquire(t.Context(), r)
	require.ErrorContains(t, err, "counter is gone")
}

// When the wall clock has moved by itself everything is renewed at once, and
// nothing is declared lost for it.
func TestWallClockJumps(t *testing.T) {
	for _, jump := range []time.Duration{time.Hour, -time.Hour} {
		bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
			l := memLocker(t, m, WithTTL(30*time.Second))
			k := hold(t, l, "k")
			time.Sleep(5 * time.Second)
			before := k.ValidUntil()
			l.mu.Lock()
			l.watch.wallSkew -= jump
			l.mu.Unlock()
			time.Sleep(2 * maxSleep)
			require.NoError(t, k.Err())
			require.GreaterOrEqual(t, k.ValidUntil().Sub(before), 5*time.Second, "renewed now")
			require.NoError(t, k.Release())
		})
	}
}

// A wait without end does not hide that the server is gone behind an old refusal.
func TestUnlimitedWait(t *testing.T) {
	bubble(t, func(t *testing.T, m *miniredis.Miniredis) {
		l := memLocker(t, m)
		k := hold(t, l, "k")
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		time.AfterFunc(time.Second, func() { m.SetError("LOADING for a while") })
		_, err := l.Acquire(ctx, "k", WithWait(Unlimited))
		m.SetError("")
		require.ErrorIs(t, err, ErrUnavailable)
		require.NotErrorIs(t, err, ErrNotAcquired)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NoError(t, k.Release())
	})
}

// A wrapped client cannot be asked for its servers, and WithReplicas says so
// before anything is sent.
func TestReplicasOfUnknownClient(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	l := newTestLocker(t, struct{ redis.UniversalClient }{s.Client()})
	s.ResetStats()
	_, err := l.Acquire(t.Context(), "k", WithReplicas(1, time.Second))
	require.ErrorIs(t, err, ErrInvalid)
	stats := s.CommandStats()
	require.Zero(t, stats["eval"]+stats["evalsha"]+stats["set"])
}
