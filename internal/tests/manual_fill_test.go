package tests_test

import (
	"context"
	"database/sql"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

// This file runs the recipe "Fill a cache once" of docs/recipes.md, on virtual time.

// catalog is one replica of a service that caches the rows of a database.
type catalog struct {
	client *redis.Client
	locker *holdfast.Locker
	query  func(ctx context.Context, id string) (string, error)
}

func (c *catalog) product(ctx context.Context, id string) (string, error) {
	const notFound = "-" // no product has this value
	key := "product:" + id
	load := func(ctx context.Context) (string, bool, error) {
		product, err := c.client.Get(ctx, key).Result()
		if errors.Is(err, redis.Nil) {
			return "", false, nil
		}
		return product, err == nil, err
	}
	product, err := holdfast.Fill(ctx, c.locker, "fill:"+key, load, func(ctx context.Context) (string, error) {
		product, err := c.query(ctx, id)
		if errors.Is(err, sql.ErrNoRows) {
			product, err = notFound, nil // cache this answer too
		}
		if err != nil {
			return "", err
		}
		return product, c.client.Set(ctx, key, product, time.Minute).Err()
	}, holdfast.WithWait(2*time.Minute))
	if err == nil && product == notFound {
		return "", sql.ErrNoRows
	}
	return product, err
}

func (c *catalog) invalidate(ctx context.Context, id string) error {
	key := "product:" + id
	return c.locker.Do(context.WithoutCancel(ctx), "fill:"+key, func(ctx context.Context) error {
		return c.client.Del(ctx, key).Err()
	}, holdfast.WithWait(2*time.Minute))
}

// newCatalogs returns three replicas with one cache.
func newCatalogs(t *testing.T, start func() *holdfast.Locker, query func(context.Context, string) (string, error)) []*catalog {
	cache := memredis.NewMiniredis(t)
	client := redis.NewClient(&redis.Options{
		Addr: "127.0.0.1:1", Dialer: func(context.Context, string, string) (net.Conn, error) { return cache.Dial() },
	})
	t.Cleanup(func() { _ = client.Close() })
	return []*catalog{{client, start(), query}, {client, start(), query}, {client, start(), query}}
}

// Many requests for a deleted row cause one query.
func TestManualFillCachesNotFound(t *testing.T) {
	withProcesses(t, func(t *testing.T, start func() *holdfast.Locker) {
		var queries atomic.Int32
		replicas := newCatalogs(t, start, func(context.Context, string) (string, error) {
			queries.Add(1)
			time.Sleep(time.Second)
			return "", sql.ErrNoRows
		})
		var requests sync.WaitGroup
		for n := range 30 {
			requests.Go(func() {
				_, err := replicas[n%len(replicas)].product(t.Context(), "7")
				assert.ErrorIs(t, err, sql.ErrNoRows)
			})
		}
		requests.Wait()
		require.EqualValues(t, 1, queries.Load())
	})
}

// A row changes just after another replica has read it, and the writer's client hangs up. The next request gets the new row.
func TestManualFillIsInvalidated(t *testing.T) {
	withProcesses(t, func(t *testing.T, start func() *holdfast.Locker) {
		var row atomic.Value
		row.Store("old")
		replicas := newCatalogs(t, start, func(context.Context, string) (string, error) {
			seen, _ := row.Load().(string)
			time.Sleep(time.Second)
			return seen, nil
		})
		var request sync.WaitGroup
		request.Go(func() {
			_, err := replicas[0].product(t.Context(), "7")
			assert.NoError(t, err)
		})
		time.Sleep(time.Second / 2)
		row.Store("new")
		leaving, cancel := context.WithTimeout(t.Context(), time.Second/4)
		defer cancel()
		require.NoError(t, replicas[1].invalidate(leaving, "7"))
		request.Wait()

		product, err := replicas[2].product(t.Context(), "7")
		require.NoError(t, err)
		require.Equal(t, "new", product)
	})
}
