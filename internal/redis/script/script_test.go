package script_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"testing"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redis/clients"
	"github.com/holdfast-go/holdfast/internal/redis/script"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

const text = "return {KEYS[1], ARGV[1]}"

// recorder notes the names of the commands that a client sends.
type recorder struct {
	mu    sync.Mutex
	names []string
	fail  func(cmd redis.Cmder) error // not nil: the answer
}

func (r *recorder) note(cmd redis.Cmder) {
	if cmd.Name() == "hello" {
		return // a new connection
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.names = append(r.names, cmd.Name())
}

// answer fails a command, if the test says so.
func (r *recorder) answer(cmds []redis.Cmder, send func() error) error {
	if r.fail != nil {
		if err := r.fail(cmds[0]); err != nil {
			cmds[0].SetErr(err)
			return err
		}
	}
	return send()
}

// take returns the names, and forgets them.
func (r *recorder) take() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	names := r.names
	r.names = nil
	return names
}

func newClient(t *testing.T) (*redis.Client, *recorder) {
	m := miniredis.NewMiniRedis()
	t.Cleanup(m.Close)
	c := redis.NewClient(&redis.Options{
		Dialer:          func(context.Context, string, string) (net.Conn, error) { return m.Dial() },
		DisableIdentity: true, MaxRetries: -1,
	})
	t.Cleanup(func() { _ = c.Close() })
	require.NoError(t, c.Ping(t.Context()).Err())
	r := &recorder{}
	c.AddHook(redistest.EachCommand(r.note))
	c.AddHook(redistest.Hook(r.answer))
	return c, r
}

func requireAnswer(t *testing.T, cmd *redis.Cmd) {
	t.Helper()
	got, err := cmd.StringSlice()
	require.NoError(t, err)
	require.Equal(t, []string{"k", "v"}, got)
}

func TestRunLoadsWhatTheServerDoesNotKnow(t *testing.T) {
	c, r := newClient(t)
	s := clients.NewScript(text)
	requireAnswer(t, s.Run(t.Context(), c, []string{"k"}, "v"))
	require.Equal(t, []string{"evalsha", "eval"}, r.take())
	requireAnswer(t, s.Run(t.Context(), c, []string{"k"}, "v"))
	require.Equal(t, []string{"evalsha"}, r.take())
	require.NoError(t, c.ScriptFlush(t.Context()).Err())
	r.take()
	requireAnswer(t, s.Run(t.Context(), c, []string{"k"}, "v"))
	require.Equal(t, []string{"evalsha", "eval"}, r.take())
}

func TestDigestIsTheServers(t *testing.T) {
	c, _ := newClient(t)
	sha, err := c.ScriptLoad(t.Context(), text).Result()
	require.NoError(t, err)
	require.Equal(t, sha, script.New(text).Digest())
}

func TestLoadSendsTheText(t *testing.T) {
	c, r := newClient(t)
	s := clients.NewScript(text)
	requireAnswer(t, s.ByText(t.Context(), c, []string{"k"}, "v"))
	requireAnswer(t, s.ByDigest(t.Context(), c, []string{"k"}, "v"))
	require.Equal(t, []string{"eval", "evalsha"}, r.take())
}

func TestQueueInPipeline(t *testing.T) {
	c, r := newClient(t)
	s := clients.NewScript(text)
	p := c.Pipeline()
	cmd := s.ByDigest(t.Context(), p, []string{"k"}, "v")
	_, err := p.Exec(t.Context())
	require.True(t, script.Missing(err))
	require.True(t, script.Missing(cmd.Err()))
	require.Equal(t, []string{"evalsha"}, r.take(), "it is the caller who repeats")

	s.ByText(t.Context(), p, []string{"k"}, "v")
	cmd = s.ByDigest(t.Context(), p, []string{"k"}, "v")
	_, err = p.Exec(t.Context())
	require.NoError(t, err)
	requireAnswer(t, cmd)
}

// Without a digest, as where SHA-1 may not be computed, the text is sent.
func TestWithoutDigest(t *testing.T) {
	c, r := newClient(t)
	s := &clients.Script{Script: script.WithoutDigest(text)}
	requireAnswer(t, s.Run(t.Context(), c, []string{"k"}, "v"))
	requireAnswer(t, s.ByDigest(t.Context(), c, []string{"k"}, "v"))
	require.Equal(t, []string{"eval", "eval"}, r.take())
}

func TestRunFindsMissingInsideAHooksError(t *testing.T) {
	c, r := newClient(t)
	r.fail = func(cmd redis.Cmder) error {
		if cmd.Name() == "evalsha" {
			return fmt.Errorf("hook: %w", errors.New("NOSCRIPT No matching script. Please use EVAL."))
		}
		return nil
	}
	requireAnswer(t, clients.NewScript(text).Run(t.Context(), c, []string{"k"}, "v"))
	require.Equal(t, []string{"evalsha", "eval"}, r.take())
}

func TestOtherErrorsAreNotRepeated(t *testing.T) {
	c, r := newClient(t)
	refusal := errors.New("LOADING Redis is loading the dataset in memory")
	r.fail = func(redis.Cmder) error { return refusal }
	require.ErrorIs(t, clients.NewScript(text).Run(t.Context(), c, []string{"k"}, "v").Err(), refusal)
	require.Equal(t, []string{"evalsha"}, r.take())
}

func TestMissing(t *testing.T) {
	require.False(t, script.Missing(nil))
	require.False(t, script.Missing(redis.Nil))
	require.False(t, script.Missing(errors.New("ERR unknown command")))
	require.True(t, script.Missing(errors.New("NOSCRIPT No matching script. Please use EVAL.")))
	require.True(t, script.Missing(fmt.Errorf("a hook: %w", errors.New("NOSCRIPT No matching script."))))
	require.True(t, script.Missing(errors.New("trace 7: NOSCRIPT No matching script.")))
}

func TestLeft(t *testing.T) {
	require.Negative(t, script.Left(-1))
	require.Positive(t, script.Left(0))
	require.EqualValues(t, 7e6, script.Left(7))
}
