package route_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net/http/httptest"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redis/wire"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// stream is a provider of credentials that counts its listeners.
type stream struct{ listeners atomic.Int32 }

func (s *stream) Subscribe(auth.CredentialsListener) (auth.Credentials, auth.UnsubscribeFunc, error) {
	s.listeners.Add(1)
	return auth.NewBasicCredentials("me", "secret"), func() error { s.listeners.Add(-1); return nil }, nil
}

func TestCredentials(t *testing.T) {
	var tokens stream
	for name, o := range map[string]redis.Options{
		"fixed":        {Username: "me", Password: "secret"},
		"provider":     {CredentialsProvider: func() (string, string) { return "me", "secret" }},
		"with context": {CredentialsProviderContext: func(context.Context) (string, string, error) { return "me", "secret", nil }},
		"stream":       {StreamingCredentialsProvider: &tokens},
		"OnConnect":    {OnConnect: func(ctx context.Context, c *redis.Conn) error { return c.AuthACL(ctx, "me", "secret").Err() }},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, r *rig) {
				r.server.RequireUserAuth("me", "secret")
				o.Addr, o.Dialer = r.Addr(), r.options.Dialer
				l, _ := connect(t, &o)
				require.NoError(t, send(t.Context(), l.ordinary, "incr", "n"))
				time.Sleep(time.Minute)
				require.Zero(t, tokens.listeners.Load())
			})
		})
	}
}

func TestTLS(t *testing.T) {
	issuer := httptest.NewTLSServer(nil) // for its certificate
	issuer.Close()
	server := miniredis.NewMiniRedis()
	require.NoError(t, server.StartTLS(&tls.Config{Certificates: issuer.TLS.Certificates}))
	defer server.Close()
	roots := x509.NewCertPool()
	l, _ := connect(t, &redis.Options{Addr: server.Addr(), TLSConfig: &tls.Config{RootCAs: roots.Clone()}, DialerRetries: 1})
	require.ErrorContains(t, send(t.Context(), l.ordinary, "ping"), "unknown authority")
	roots.AddCert(issuer.Certificate())
	l, _ = connect(t, &redis.Options{Addr: server.Addr(), TLSConfig: &tls.Config{RootCAs: roots}, MaxRetries: -1})
	require.NoError(t, send(t.Context(), l.ordinary, "ping"))

	// The server closes the idle connection. A release is not retried, so that must be noticed before.
	require.NoError(t, send(t.Context(), l.ordinary, "quit"))
	redistest.Eventually(t, time.Minute, "the connection is closed", func() bool { return server.CurrentConnectionCount() == 0 })
	time.Sleep(2 * time.Millisecond) // only a connection that has been idle is checked
	require.NoError(t, l.ordinary.Send(t.Context(), wire.Command{Args: []any{"ping"}, Once: true}).Err)
}

func TestHooks(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		l, client := r.connect()
		seen, ctx := new(trace), context.WithValue(t.Context(), spanKey{}, " in span")
		client.AddHook(tracer{seen, "first"})
		require.NoError(t, send(ctx, l.ordinary, "ping"))
		require.Equal(t, []string{"first ping in span", "first dial in span", "first hello in span"}, seen.take())

		r.Slow(time.Millisecond)
		concurrently(20, 0, func(int) { assert.NoError(t, send(ctx, l.ordinary, "ping")) })()
		require.Len(t, slices.DeleteFunc(seen.take(), func(s string) bool { return s != "first ping in span" }), 20, "in batches")

		client.AddHook(tracer{seen, "later"})
		require.NoError(t, send(ctx, l.ordinary, "ping"))
		require.NoError(t, wire.FirstError(l.ordinary.SendAll(ctx, []wire.Command{wire.New("ping"), wire.New("ping")})))
		require.NoError(t, l.sendPinned(ctx, "echo", "x"))
		require.Equal(t, []string{
			"first ping in span", "later ping in span", "first pipeline in span", "later pipeline in span",
			"first echo in span", "later echo in span", "first dial in span", "later dial in span", "first hello in span", "later hello in span",
		}, seen.take())
	})
}

func TestClosedClient(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		l, client := r.connect()
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		require.NoError(t, client.Close())
		require.ErrorIs(t, send(t.Context(), l.ordinary, "ping"), redis.ErrClosed)
		require.ErrorIs(t, l.sendPinned(t.Context(), "ping"), redis.ErrClosed)
		time.Sleep(2 * time.Second)
		require.Zero(t, r.open.Load())
	})
}

func TestPoolOfTheClientDoesNotMatter(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		r.options.PoolSize, r.options.MaxActiveConns, r.options.DB = 1, 1, 3
		l, client := r.connect()
		require.NoError(t, client.Do(t.Context(), "select", 5).Err())
		require.NoError(t, send(t.Context(), l.ordinary, "incr", "n"))
		defer concurrently(1, 0, func(int) { client.BLPop(t.Context(), time.Minute, "jobs") })()
		synctest.Wait()
		require.NoError(t, send(t.Context(), l.renewals, "incr", "n"))
		n, _ := r.server.DB(3).Get("n")
		require.Equal(t, "2", n)
	})
}

// A hook that ends the goroutine of a handshake fails its commands, and the Router works on.
func TestHookEndsItsGoroutine(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		r.options.DialerRetries = 1
		l, client := r.connect()
		var exits atomic.Int32
		client.AddHook(redistest.EachCommand(func(cmd redis.Cmder) {
			if cmd.Name() == "hello" && exits.Add(1) <= 3 {
				runtime.Goexit()
			}
		}))
		for range 3 {
			require.ErrorContains(t, send(t.Context(), l.ordinary, "ping"), "did not return")
		}
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
	})
}

// rotating is a provider of credentials for one connection.
type rotating struct{ listener auth.CredentialsListener }

func (r *rotating) Subscribe(l auth.CredentialsListener) (auth.Credentials, auth.UnsubscribeFunc, error) {
	r.listener = l
	return auth.NewBasicCredentials("me", "old"), func() error { return nil }, nil
}

func TestRefreshedCredentials(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		tokens := new(rotating)
		r.options.StreamingCredentialsProvider = tokens
		r.server.RequireUserAuth("me", "old")
		l, _ := r.connect()
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		before := r.Count("auth")
		r.server.RequireUserAuth("me", "new")
		tokens.listener.OnNext(auth.NewBasicCredentials("me", "new"))
		synctest.Wait()
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		require.Equal(t, []int{1, before + 1}, []int{r.Count("hello"), r.Count("auth")})
	})
}

func TestLatestCredentialsAreSentLast(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		tokens := new(rotating)
		r.options.StreamingCredentialsProvider = tokens
		r.server.RequireUserAuth("me", "old")
		l, _ := r.connect()
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		for range 20 {
			tokens.listener.OnNext(auth.NewBasicCredentials("me", "older"))
			tokens.listener.OnNext(auth.NewBasicCredentials("me", "newer"))
			synctest.Wait()
			sent := r.Commands()
			require.Contains(t, sent[len(sent)-1].Args, "newer")
		}
	})
}

// A provider without a context cannot be interrupted, so no caller may run it, not even to replace a connection.
func TestProviderBlocksWhenConnectionIsReplaced(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		var blocks atomic.Bool
		r.options.ConnMaxLifetime = time.Second
		r.options.CredentialsProvider = func() (string, string) {
			if blocks.Load() {
				time.Sleep(10 * time.Second)
			}
			return "", ""
		}
		l, _ := r.connect()
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		blocks.Store(true)
		time.Sleep(2 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		start := time.Now()
		require.ErrorIs(t, send(ctx, l.ordinary, "ping"), context.DeadlineExceeded)
		require.Equal(t, 200*time.Millisecond, time.Since(start))
		blocks.Store(false)
		require.NoError(t, send(t.Context(), l.ordinary, "ping"))
	})
}

// mock is a hook that replies in place of the server, as those of redismock do.
type mock struct{ tracer }

func (mock) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(_ context.Context, cmd redis.Cmder) error {
		cmd.(*redis.Cmd).SetVal("mocked")
		return nil
	}
}

func TestMockNeedsNoConnection(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		l, client := r.connect()
		seen := new(trace)
		client.AddHook(mock{tracer{seen, "mock"}})
		require.Equal(t, "mocked", l.ordinary.Send(t.Context(), wire.New("get", "k")).Text())
		require.Empty(t, seen.take(), "nothing was dialed")
	})
}

func TestClientIsClosedDuringBurst(t *testing.T) {
	bubble(t, func(t *testing.T, r *rig) {
		l, client := r.connect()
		for range 200 {
			require.NoError(t, send(t.Context(), l.ordinary, "ping"))
		}
		require.NoError(t, client.Close())
		var err error
		for n := 0; n < 64 && err == nil; n++ {
			err = send(t.Context(), l.ordinary, "ping")
		}
		require.ErrorIs(t, err, redis.ErrClosed)
	})
}
