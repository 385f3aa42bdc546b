package once_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/fencing/once"
	"github.com/holdfast-go/holdfast/fencing/once/oncetest"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) {
	redistest.RunChild(map[string]func(){"work": work})
	_ = flag.Set("test.parallel", "16") // the flag exists; these tests wait more than they work
	leaktest.Main(m)
}

func newStore(t *testing.T, s *redistest.Server, opts ...once.RedisOption) *once.RedisStore {
	t.Helper()
	store, err := once.NewRedis(s.Client(), opts...)
	require.NoError(t, err)
	return store
}

// runner is a Runner with assertions.
type runner struct {
	*once.Runner
	t *testing.T
}

func newRunner(t *testing.T, store once.Store, opts ...once.Option) runner {
	t.Helper()
	r, err := once.New(store, opts...)
	require.NoError(t, err)
	return runner{r, t}
}

// returns asserts that Run succeeds with a result.
func (r runner) returns(id string, fn func(context.Context) ([]byte, error), want string) {
	r.t.Helper()
	got, err := r.Run(r.t.Context(), id, fn)
	require.NoError(r.t, err)
	require.Equal(r.t, want, string(got))
}

// fails asserts that Run fails with an error that matches all targets.
func (r runner) fails(id string, fn func(context.Context) ([]byte, error), targets ...error) {
	r.t.Helper()
	_, err := r.Run(r.t.Context(), id, fn)
	require.Error(r.t, err, "%q", id)
	for _, target := range targets {
		require.ErrorIs(r.t, err, target)
	}
}

func gives(result string, err error) func(context.Context) ([]byte, error) {
	return func(context.Context) ([]byte, error) { return []byte(result), err }
}

func TestRedisStore(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	oncetest.Run(t, newStore(t, s))
	require.NoError(t, s.Admin().ScriptFlush(t.Context()).Err())
	oncetest.Run(t, newStore(t, s, once.WithPrefix("{x}:")))
}

func TestKeep(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	for keep, most := range map[time.Duration]time.Duration{0: -1, time.Hour: time.Hour} {
		r := newRunner(t, newStore(t, s, once.WithKeep(keep), once.WithPrefix(keep.String())))
		r.returns("done", gives("x", nil), "x")
		r.fails("open", gives("", errors.New("reset")), once.ErrUnknown)
		ttl := s.Admin().PTTL(ctx, keep.String()+"done").Val()
		require.LessOrEqual(t, ttl, most)
		require.Equal(t, keep == 0, ttl < 0)
		require.Negative(t, s.Admin().PTTL(ctx, keep.String()+"open").Val(), "for ever")
	}
	_, err := once.NewRedis(s.Client(), once.WithKeep(time.Microsecond))
	require.Error(t, err)
	_, err = once.NewRedis(nil)
	require.Error(t, err)
	_, err = once.New(nil)
	require.Error(t, err)
}

func TestRun(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	r := newRunner(t, newStore(t, s))

	r.returns("a", gives("first", nil), "first")
	r.returns("a", notCalled, "first")

	refused, reset := errors.New("refused"), errors.New("reset")
	r.fails("b", gives("", once.NotDone(refused)), once.ErrNotDone, refused)
	r.fails("b", gives("", reset), once.ErrUnknown, reset)
	_, err := r.Run(ctx, "b", notCalled)
	var unknown *once.UnknownError
	require.ErrorAs(t, err, &unknown)
	require.Equal(t, "reset", unknown.Reason)
	require.False(t, unknown.Since.IsZero())
	require.Regexp(t, `the function was not called, .*call Resolve .* or Forget .*: reset$`, err.Error())
	require.NotContains(t, (&once.UnknownError{ID: "b", Reason: "reset", Err: reset}).Error(), "not called", "the first call has called it")
	require.NoError(t, r.Resolve(ctx, "b", []byte("found")))
	r.returns("b", notCalled, "found")
	require.Error(t, r.Resolve(ctx, "b", []byte("other")))
	require.NoError(t, r.Forget(ctx, "b"))
	r.returns("b", gives("again", nil), "again")

	got, err := r.Run(ctx, "long", gives(strings.Repeat("x", once.MaxResult+1), nil))
	require.ErrorIs(t, err, once.ErrNotRemembered)
	require.Len(t, got, once.MaxResult+1)
	r.fails("long", notCalled, once.ErrUnknown)

	for _, id := range []string{"", "a\x00", "\xff", strings.Repeat("x", once.MaxID+1)} {
		r.fails(id, notCalled)
	}
	r.fails("nil", nil)
	ended, cancel := context.WithCancel(ctx)
	cancel()
	_, err = r.Run(ended, "ended", notCalled)
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, err, once.ErrNotDone)
}

// Many that come at once: one works, and all that come later get its result.
func TestRunAtOnce(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	r := newRunner(t, newStore(t, s))
	var calls atomic.Int32
	var wg sync.WaitGroup
	for range 16 {
		wg.Go(func() { // ends with its Run
			_, err := r.Run(ctx, "a", func(context.Context) ([]byte, error) {
				calls.Add(1)
				return []byte("x"), nil
			})
			if err != nil && !errors.Is(err, once.ErrInProgress) {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	require.EqualValues(t, 1, calls.Load())
}

// A function that panics, or ends its goroutine, leaves an unknown outcome.
func TestRunDoesNotReturn(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	r := newRunner(t, newStore(t, s))
	require.PanicsWithValue(t, "mine", func() {
		_, _ = r.Run(ctx, "panic", func(context.Context) ([]byte, error) { panic("mine") })
	})
	var wg sync.WaitGroup
	wg.Go(func() { // ends itself
		_, _ = r.Run(ctx, "exit", func(context.Context) ([]byte, error) { runtime.Goexit(); return nil, nil })
	})
	wg.Wait()
	for _, id := range []string{"panic", "exit"} {
		r.fails(id, gives("x", nil), once.ErrUnknown)
	}
}

// What the function has done is remembered though its context has ended; and when the
// store cannot be told, the caller has the result and knows that others do not.
func TestRunWithoutStore(t *testing.T) {
	t.Parallel()
	proxied(t, 3, func(t *testing.T, _ *miniredis.Miniredis, p *faultproxy.Proxy, r runner) {
		ctx, cancel := context.WithCancel(t.Context())
		_, err := r.Run(ctx, "a", func(context.Context) ([]byte, error) { cancel(); return []byte("x"), nil })
		require.NoError(t, err)
		r.returns("a", notCalled, "x")

		got, err := r.Run(t.Context(), "b", func(context.Context) ([]byte, error) { p.Down(); return []byte("y"), nil })
		require.ErrorIs(t, err, once.ErrNotRemembered)
		require.Equal(t, "y", string(got))
		_, err = r.Run(t.Context(), "c", notCalled)
		require.ErrorIs(t, err, once.ErrNotDone, "the store is down: it was not called")
	})
}

// slow is a store that takes a minute for some calls, and heeds no context.
type slow struct {
	once.Store
	begins, ends time.Duration
	claimed      atomic.Bool
}

func (s *slow) Begin(_ context.Context, _, run string) (once.Record, error) {
	time.Sleep(s.begins) // virtual time
	s.claimed.Store(true)
	return once.Record{State: once.Running, Run: run}, nil
}

func (s *slow) End(context.Context, string, string, once.State, []byte) error {
	time.Sleep(s.ends) // virtual time
	return nil
}

func (s *slow) Abandon(context.Context, string, string) error {
	s.claimed.Store(false)
	return nil
}

// Run comes back when its context ends, or the grace after it, whatever the store does. A claim that
// comes later is given back.
func TestRunEndsWithContext(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start, cause := time.Now(), errors.New("enough")
		ctx, cancel := context.WithTimeoutCause(t.Context(), time.Second, cause)
		defer cancel()
		s := &slow{begins: time.Minute}
		_, err := newRunner(t, s).Run(ctx, "a", notCalled)
		require.ErrorIs(t, err, once.ErrNotDone)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, err, cause)
		require.Equal(t, time.Second, time.Since(start))
		time.Sleep(2 * time.Minute)
		require.False(t, s.claimed.Load())

		start = time.Now()
		got, err := newRunner(t, &slow{ends: time.Minute}, once.WithGrace(time.Second)).Run(t.Context(), "a", gives("x", nil))
		require.ErrorIs(t, err, once.ErrNotRemembered)
		require.Equal(t, "x", string(got))
		require.Equal(t, time.Second, time.Since(start))
		time.Sleep(time.Minute) // for what the store still does
	})
}

func notCalled(context.Context) ([]byte, error) { panic("called") }

// work claims an id and says so, and then does not end.
func work() {
	client := redis.NewClient(&redis.Options{Addr: os.Getenv("ADDR")})
	store, err := once.NewRedis(client)
	if err != nil {
		panic(err)
	}
	r, err := once.New(store)
	if err != nil {
		panic(err)
	}
	_, err = r.Run(context.Background(), "a", func(context.Context) ([]byte, error) {
		fmt.Println("begun")
		select {}
	})
	panic(err)
}

// A process that dies at work leaves a claim that does not end by itself.
func TestKilledAtWork(t *testing.T) {
	t.Parallel()
	s := redistest.Start(t)
	child := redistest.Child(t, "work", "ADDR="+s.Addr())
	require.Equal(t, "begun", child.ReadLine(time.Minute))
	child.Kill()
	r := newRunner(t, newStore(t, s))
	r.fails("a", notCalled, once.ErrInProgress)
	require.NoError(t, r.Forget(t.Context(), "a"))
	r.returns("a", gives("x", nil), "x")
}

// The rights that the README names are enough.
func TestRights(t *testing.T) {
	t.Parallel()
	s, ctx := redistest.Start(t), t.Context()
	require.NoError(t, s.Admin().Do(ctx, "ACL", "SETUSER", "app", "reset", "on", ">x", "~once:*",
		"+eval", "+evalsha", "+hmget", "+hset", "+pexpire", "+time", "+del", "+exists", "+info").Err())
	store, err := once.NewRedis(s.Client(func(o *redis.Options) { o.Username, o.Password = "app", "x" }))
	require.NoError(t, err)
	oncetest.Run(t, store)
	require.NoError(t, s.Admin().Do(ctx, "ACL", "SETUSER", "app", "-evalsha", "-eval").Err())
	_, err = newRunner(t, store).Run(ctx, "a", notCalled)
	require.ErrorContains(t, err, "NOPERM")
	require.ErrorIs(t, err, once.ErrNotDone)
}

func TestGraceWithoutAUnitIsRefused(t *testing.T) {
	_, err := once.New(&slow{}, once.WithGrace(5))
	require.ErrorContains(t, err, "write 5*time.Second")
}
