package zookeeper_test

import (
	"encoding/binary"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

const (
	ttl      = 2 * time.Second // where a test waits for an end
	patience = storetest.Patience
)

// brief is for Lockers whose leases a test waits for.
var brief = holdfast.WithTTL(ttl)

// locker returns a Locker that is closed with t.
func locker(t testing.TB, servers []string, opts ...holdfast.Option) *holdfast.Locker {
	t.Helper()
	l, err := zookeeper.New(servers, append([]holdfast.Option{zookeeper.WithTick(zktest.Tick), holdfast.WithTTL(10 * ttl), storetest.Quiet}, opts...)...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// awaitCycle waits until l has taken and released a lock, whose brief lease a busy machine may end first.
func awaitCycle(t testing.TB, l *holdfast.Locker, key string) {
	t.Helper()
	redistest.Eventually(t, patience, "it is released", func() bool { return storetest.Acquire(t, l, key).Release() == nil })
}

// client returns a plain client, to look at what there is.
func client(t testing.TB, servers []string) *zk.Conn {
	t.Helper()
	c, _, err := zk.Connect(servers, 10*time.Second, zk.WithLogger(slog.NewLogLogger(slog.DiscardHandler, slog.LevelInfo)))
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// nodes returns the names below path, none if there is no such node.
func nodes(t testing.TB, c *zk.Conn, path string) []string {
	t.Helper()

	// A write makes the member catch up. Sync does not if the member is the leader, which may apply a change after its followers.
	_, err := c.Multi(&zk.CheckVersionRequest{Path: "/", Version: -1})
	require.NoError(t, err)
	names, _, err := c.Children(path)
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	require.NoError(t, err)
	return names
}

// asks accepts what holds a request of a kind. Each is written at once: length, number, kind, and more.
func asks(kind uint32) func(b []byte) bool {
	return func(b []byte) bool {
		for len(b) >= 12 {
			if binary.BigEndian.Uint32(b[8:]) == kind {
				return true
			}
			b = b[min(len(b), 4+int(binary.BigEndian.Uint32(b))):]
		}
		return false
	}
}
