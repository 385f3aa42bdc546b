package goredis_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// A Locker polls when messages do not arrive, so locks work either way. These checks fail if they work only by polling.

// pollCounter is a hook that counts the finished commands that have looked at a queue.
type pollCounter struct{ atomic.Int64 }

func (c *pollCounter) count(cmds ...redis.Cmder) {
	for _, cmd := range cmds {
		args := fmt.Sprint(cmd.Args())
		if strings.Contains(args, ":queue") || strings.Contains(args, ":entries") { // A majority has the second key.
			c.Add(1)
		}
	}
}

func (*pollCounter) DialHook(next redis.DialHook) redis.DialHook { return next }

func (c *pollCounter) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		defer c.count(cmd)
		return next(ctx, cmd)
	}
}

func (c *pollCounter) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		defer c.count(cmds...)
		return next(ctx, cmds)
	}
}

// checkHandOverByMessage repeats a hand-over until the waiter gets the lock without another look at the queue. A waiter that
// gets no messages never does. polls is a hook of the waiter's client.
func checkHandOverByMessage(t *testing.T, key string, holder, waiter *holdfast.Locker, polls *pollCounter) {
	t.Helper()
	ctx := t.Context()
	redistest.Eventually(t, time.Minute, "a hand-over by message", func() bool {
		lock, err := holder.Acquire(ctx, key)
		require.NoError(t, err)
		var atGrant int64
		atStart := polls.Load()
		done := make(chan error, 1)
		go func() { // It ends with the test at the latest.
			done <- waiter.Do(ctx, key, func(context.Context) error {
				atGrant = polls.Load()
				return nil
			})
		}()
		time.Sleep(100 * time.Millisecond) // If the waiter needs longer to queue, the next round tries again.
		atRelease := polls.Load()
		require.NoError(t, lock.Release())
		require.NoError(t, <-done)
		return atRelease > atStart && atGrant == atRelease
	})
}

// checkBreakByMessage breaks a lock after its holder has subscribed and checked it, and long before its first renewal.
func checkBreakByMessage(t *testing.T, key string, holder, operator *holdfast.Locker) {
	t.Helper()
	lock, err := holder.Acquire(t.Context(), key)
	require.NoError(t, err)
	time.Sleep(time.Second)
	require.NoError(t, operator.Break(t.Context(), key, lock.Owner()))
	select {
	case <-lock.Context().Done():
	case <-time.After(longTTL / 4):
	}
	assert.ErrorIs(t, lock.Err(), holdfast.ErrLost, "the holder has not heard of the Break")
}
