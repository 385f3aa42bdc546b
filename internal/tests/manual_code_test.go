package tests

import (
	"context"
	"errors"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// checkRedis refuses a server on which locks do not work, or may be lost in normal operation.
func checkRedis(ctx context.Context, client redis.UniversalClient) error {
	diagnosis, err := holdfast.Diagnose(ctx, client, holdfast.WithPrefix("lock:"))
	if err != nil {
		return err // no server could be reached
	}
	return diagnosis.Err() // what "holdfast doctor" calls bad
}

// restarted returns the Locker of a process that always has the same name, such as a pod of a
// StatefulSet, and frees the locks that it held before it was restarted.
func restarted(ctx context.Context, client redis.UniversalClient, name string) (*holdfast.Locker, error) {
	locker, err := holdfast.New(client, holdfast.WithPrefix("lock:"), holdfast.WithHolder(name))
	if err != nil {
		return nil, err
	}
	if _, err := locker.ReleaseHolder(ctx, name); err != nil {
		return nil, errors.Join(err, locker.Close())
	}
	return locker, nil
}

func TestDocsOperating(t *testing.T) {
	client := redistest.Start(t).Client()
	require.NoError(t, checkRedis(t.Context(), client))

	before, err := holdfast.New(client, holdfast.WithPrefix("lock:"), holdfast.WithHolder("billing-3"))
	require.NoError(t, err)
	defer before.Close()
	lock, err := before.Acquire(t.Context(), "order:1")
	require.NoError(t, err)

	locker, err := restarted(t.Context(), client, "billing-3")
	require.NoError(t, err)
	defer locker.Close()
	<-lock.Context().Done()
	next, err := locker.TryAcquire(t.Context(), "order:1")
	require.NoError(t, err)
	require.NoError(t, next.Release())
}
