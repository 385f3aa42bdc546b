package table

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// The rows of this file check that a Locker does no harm to its service.

// linger is longer than a Locker keeps an unused subscription. Nothing shows that a Locker has decided to do nothing, so
// some rows sleep for that long. A busy machine can only make them miss a fault.
const linger = 2500 * time.Millisecond

// awaitSubscription waits until the server has a subscriber for a channel whose name contains text.
func awaitSubscription(t *testing.T, server *redistest.Server, text string) {
	t.Helper()
	eventually(t, "a subscription to "+text, func() bool {
		admin, ctx := server.Admin(), t.Context()
		return strings.Contains(fmt.Sprint(admin.PubSubChannels(ctx, "*").Val(), admin.PubSubShardChannels(ctx, "*").Val()), text)
	})
}

// A server that cannot save refuses PING. rueidis sends one after each UNSUBSCRIBE, and then panics, which ends all tests.
func TestWaitEndsWhileTheDiskIsFull(t *testing.T) {
	eachWithServer(t, func(t *testing.T, c Client, to Target, server *redistest.Server) {
		l := newLocker(t, open(t, c, to))
		mine := hold(t, l, "mine")
		do(t, server, "set", "theirs", "another library's")
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		ended := make(chan error, 1)
		go func() { ended <- l.Do(ctx, "theirs", noWork) }()
		go func() {
			for range l.Leaders(ctx, "theirs") { //nolint:errcheck // The test does not check the iterator's errors. It has a channel of its own on any topology.
				continue
			}
		}()
		awaitSubscription(t, server, "theirs")

		dir := server.Admin().ConfigGet(ctx, "dir").Val()["dir"]
		require.NoError(t, os.Mkdir(filepath.Join(dir, "dump.rdb"), 0o700)) // a snapshot cannot replace it
		do(t, server, "config", "set", "save", "3600 1")
		do(t, server, "bgsave")
		awaitReply(t, server, "rdb_last_bgsave_status:err", "info", "persistence")
		cancel()
		require.ErrorIs(t, <-ended, context.Canceled)
		time.Sleep(linger)

		do(t, server, "config", "set", "save", "")
		require.NoError(t, mine.Release())
	})
}

func TestLocksLeaveTheCacheAlone(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		server := redistest.Start(t)
		var flushes atomic.Int64
		to := AtServer(server)
		to.OnFlush = func() { flushes.Add(1) }
		l := newLocker(t, open(t, c, to))
		// A Locker replaces a connection that is slow, as on a busy machine. So one round without a flush is enough.
		succeeds(t, func() error {
			before := flushes.Load()
			lock := hold(t, l, "order")
			awaitSubscription(t, server, "holdfast:")
			_, err := listed(t, l)
			require.NoError(t, err)
			require.NoError(t, lock.Release())
			time.Sleep(linger)
			if n := flushes.Load() - before; n > 0 {
				return fmt.Errorf("one lock has flushed the cache %d times", n)
			}
			return nil
		})
		before := flushes.Load()
		do(t, server, "flushall")
		eventually(t, "a real flush is counted", func() bool { return flushes.Load() > before })
	}, func(c Client) bool { return c.Caches })
}

func TestManyLockersAreLoggedOnce(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		service := open(t, c, AtServer(redistest.Start(t)))
		var log logBuffer
		for i := range 25 {
			if i == 19 {
				require.NotContains(t, log.String(), "WithPrefix")
			}
			hold(t, newLocker(t, service, log.option(), holdfast.WithPrefix(fmt.Sprint(i, ":"))), "order")
		}
		require.Equal(t, 1, strings.Count(log.String(), "WithPrefix"), log.String())
	}, haveOwnConns)
}

func TestCloseLeavesTheClientOpen(t *testing.T) {
	each(t, func(t *testing.T, c Client) {
		service := open(t, c, AtServer(redistest.Start(t)))
		l := newLocker(t, service)
		require.NoError(t, l.Do(t.Context(), "order", noWork))
		require.NoError(t, l.Close())
		require.NoError(t, service.Do(t.Context(), "get", "data"))
	})
}
