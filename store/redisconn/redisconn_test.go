package redisconn_test

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/leaktest"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/redisconn"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// onlyDo hides the optional interfaces of a client.
type onlyDo struct{ redisconn.Client }

func newRotating(t *testing.T, options *redis.Options) *rotating {
	r := new(rotating)
	r.replace(options)
	t.Cleanup(func() { _ = r.current.Load().Close() })
	return r
}

func newLocker(t *testing.T, client redisconn.Client, opts ...holdfast.Option) *holdfast.Locker {
	l, err := redisconn.New(client, opts...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func noWork(context.Context) error { return nil }

func TestAdapterOfTheManual(t *testing.T) {
	redistest.Long(t)
	if redistest.Alone(t) { // TestStore must have all Lockers of its process
		holdfasttest.TestClient(t, newRotating(t, &redis.Options{Addr: redistest.Start(t).Addr()}))
	}
}

func TestAdapterWithOneMethod(t *testing.T) {
	redistest.Long(t)
	if redistest.Alone(t) {
		holdfasttest.TestClient(t, onlyDo{newRotating(t, &redis.Options{Addr: redistest.Start(t).Addr(), MaxRetries: -1, Protocol: 2})})
	}
}

func TestNilClient(t *testing.T) {
	for _, client := range []redisconn.Client{nil, (*rotating)(nil)} {
		_, err := redisconn.New(client)
		require.ErrorIs(t, err, holdfast.ErrInvalid)
	}
}

func TestWhatAClientLacksIsRefusedByName(t *testing.T) {
	l := newLocker(t, newRotating(t, &redis.Options{Addr: "127.0.0.1:1"})) // never dialed
	require.ErrorContains(t, l.Do(t.Context(), "k", noWork, holdfast.WithReplicas(1, time.Second)), "redisconn.Connector")
	_, err := redisconn.NewMajority([]redisconn.Client{new(rotating)})
	require.ErrorIs(t, err, holdfast.ErrInvalid)
	require.ErrorContains(t, err, "redisconn.Connector")
}

// wholeCluster is an adapter that hides the members of a Cluster.
type wholeCluster struct{ client *redis.ClusterClient }

func (w wholeCluster) Do(ctx context.Context, cmd redisconn.Command) redisconn.Reply {
	args := make([]any, len(cmd.Args))
	for i, arg := range cmd.Args {
		args[i] = arg
	}
	value, err := w.client.Do(ctx, args...).Result()
	if err == redis.Nil { //nolint:errorlint // nothing wraps it here
		err = nil
	}
	return redisconn.Reply{Value: value, Err: err}
}

func TestOneMethodOnACluster(t *testing.T) {
	redistest.Long(t)
	l := newLocker(t, wholeCluster{redistest.StartCluster(t, 3).Client()}, holdfast.WithFencing())
	require.NoError(t, l.DoAll(t.Context(), []string{"a", "b", "c", "d"}, func(ctx context.Context) error {
		info, err := l.Inspect(ctx, "c")
		require.Len(t, info.Holders, 1)
		return err
	}))
	var listErr error
	for _, listErr = range l.List(t.Context(), "*") {
	}
	require.ErrorContains(t, listErr, "redisconn.Cluster")
}

func TestLockersOfOneClientNoticeNesting(t *testing.T) {
	client := newRotating(t, &redis.Options{Addr: redistest.Start(t).Addr()})
	outer, inner := newLocker(t, client), newLocker(t, client)
	err := outer.Do(t.Context(), "k", func(ctx context.Context) error { return inner.Do(ctx, "k", noWork) })
	require.ErrorIs(t, err, holdfast.ErrDeadlock)
}
