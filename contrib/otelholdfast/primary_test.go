package otelholdfast_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

func TestPrimaryChange(t *testing.T) {
	server, m := redistest.Start(t), newTelemetry(t)
	changed := make(chan struct{})
	after := holdfast.AddObserver(holdfast.Observer{PrimaryChanged: func(holdfast.PrimaryChange) { close(changed) }})
	l, err := holdfast.New(server.Client(), m.option, after, quiet, holdfast.WithGrace(time.Minute), holdfast.WithTTL(time.Hour))
	require.NoError(t, err)
	defer l.Close()
	for key, opts := range map[string][]holdfast.Option{"a": nil, "b": nil, "never put back": {holdfast.WithoutQueue()}} {
		_, err := l.Acquire(t.Context(), key, opts...)
		require.NoError(t, err)
	}
	require.Empty(t, m.values("holdfast.primary.changes"), "the first primary is no change")

	server.Restart()
	select {
	case <-changed:
	case <-time.After(time.Minute):
		t.Fatal("the Locker has not noticed the restart")
	}
	addr := fmt.Sprint("127.0.0.1 ", server.Port())
	require.Equal(t, map[string]float64{addr: 1}, m.values("holdfast.primary.changes"))
	require.Equal(t, map[string]float64{"kept " + addr: 2, "lost " + addr: 1}, m.values("holdfast.primary.locks"))
}

func TestUnprotected(t *testing.T) {
	server, m := redistest.Start(t), newTelemetry(t)
	require.NoError(t, server.Admin().Do(t.Context(), "ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all", "-info").Err())
	client := server.Client(func(o *redis.Options) { o.Username, o.Password = "app", "secret" })
	l, err := holdfast.New(client, m.option, quiet)
	require.NoError(t, err)
	defer l.Close()
	require.Empty(t, m.values("holdfast.unprotected"))

	for _, key := range []string{"a", "b"} {
		k, err := l.Acquire(t.Context(), key)
		require.NoError(t, err)
		require.NoError(t, k.Release())
	}
	redistest.Eventually(t, time.Minute, "the observer is notified", func() bool { return len(m.values("holdfast.unprotected")) > 0 })
	require.Equal(t, map[string]float64{"info": 1}, m.values("holdfast.unprotected"))

	require.NoError(t, l.Close())
	require.Equal(t, map[string]float64{"info": 0}, m.values("holdfast.unprotected"))
}
