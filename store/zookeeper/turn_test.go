package zookeeper

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// A waiter's turn comes, but before its attempt its node is deleted, and somebody else takes the lock.
func TestTurnThatWasLost(t *testing.T) {
	t.Parallel()
	l, s := newLocker(t, CommonServer(t), WithRoot("/lost-turn"), holdfast.WithTTL(20*time.Second))
	other, _ := newLocker(t, CommonServer(t), WithRoot("/lost-turn"), holdfast.WithTTL(20*time.Second))
	require.NoError(t, storetest.Acquire(t, l, "k").Release()) // so that there is a connection
	r := holdfast.Request{Lease: holdfast.Lease{Key: "k", Owner: "waiter/1", TTL: 20 * time.Second}}
	require.NoError(t, s.Await(t.Context(), r))
	require.NoError(t, other.Break(t.Context(), r.Key, r.Owner))
	storetest.Acquire(t, other, r.Key)

	_, err := s.Acquire(t.Context(), r)
	require.Error(t, err)
	_, err = s.Acquire(t.Context(), r)
	require.ErrorAs(t, err, new(*holdfast.HeldError))
}

// The queue is a reader, a writer and a late reader. The queue moves on while the late reader is reading it.
func TestReaderAfterWriterHasGreaterToken(t *testing.T) {
	t.Parallel()
	for name, finish := range map[string]func(*holdfast.Lock) error{
		"released": (*holdfast.Lock).Release,
		"shared":   func(k *holdfast.Lock) error { return k.Share(context.Background()) },
	} {
		t.Run(name, func(t *testing.T) {
			x := stallLateReader(t.Context(), t, "/late-"+name)
			written := x.writer.Token()
			require.NoError(t, finish(x.writer))
			x.resume()
			require.NoError(t, <-x.awaited)
			g, err := x.late.Acquire(t.Context(), x.request)
			require.NoError(t, err)
			require.NoError(t, x.late.Release(t.Context(), x.request.Lease))
			require.Greater(t, g.Token, written)
		})
	}
}

func TestReaderStopsRetryingWhenCanceled(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	x := stallLateReader(ctx, t, "/late-canceled")
	require.NoError(t, x.writer.Release())
	cancel()
	x.resume()
	require.ErrorIs(t, <-x.awaited, context.Canceled)
}

// lateReader is a reader that has seen an earlier reader hold the lock, and is about to read the node of the writer between
// them. Meanwhile the earlier reader has left, and the writer holds the lock.
type lateReader struct {
	late    *zkStore
	request holdfast.Request
	awaited chan error // gets the result of its Await
	resume  func()
	writer  *holdfast.Lock
}

func stallLateReader(ctx context.Context, t *testing.T, root string) lateReader {
	const ttl, getData = 30 * time.Second, 4
	opts := []holdfast.Option{WithRoot(root), holdfast.WithFencing(), holdfast.WithTTL(ttl)}
	l, _ := newLocker(t, CommonServer(t), opts...)
	_, late := newLocker(t, CommonServer(t), opts...)
	stalled, resumed := make(chan struct{}), make(chan struct{})
	x := lateReader{
		late:    late,
		request: holdfast.Request{Lease: holdfast.Lease{Key: "k", Owner: "late/1", TTL: ttl, Kind: holdfast.Kind{Shared: true}}, Fencing: true},
		awaited: make(chan error, 1),
		resume:  sync.OnceFunc(func() { close(resumed) }),
	}
	t.Cleanup(x.resume)
	stall, watching := sync.OnceFunc(func() { close(stalled); <-resumed }), false
	late.link.dialer = hookedDialer(func(request []byte) { // nothing is dialed before the first call
		readsWriter := binary.BigEndian.Uint32(request[8:]) == getData && bytes.Contains(request, []byte("/k/writer,"))
		if readsWriter && watching {
			stall()
		}
		watching = watching || (readsWriter && request[len(request)-1] == 1)
	})

	reader := storetest.Acquire(t, l, "k", holdfast.Shared())
	writer := make(chan *holdfast.Lock, 1)
	go func() { // ends with the test
		k, _ := l.Acquire(t.Context(), "k", holdfast.WithHolder("writer"))
		writer <- k
	}()
	redistest.Eventually(t, storetest.Patience, "the writer waits", func() bool {
		info, _ := l.Inspect(t.Context(), "k")
		return len(info.Waiters) == 1
	})
	go func() { x.awaited <- late.Await(ctx, x.request) }() // ends with the test
	select {
	case <-stalled:
	case <-time.After(storetest.Patience):
		require.FailNow(t, "the late reader has not read the writer's node after it began to watch that")
	}
	require.NoError(t, reader.Release())
	x.writer = <-writer
	require.NotNil(t, x.writer)
	context.AfterFunc(t.Context(), func() { _ = x.writer.Release() })
	return x
}

// hookedDialer is called before each request on its connections.
type hookedDialer func(request []byte)

func (d hookedDialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return hookedConn{conn, d}, nil
}

type hookedConn struct {
	net.Conn
	before func(request []byte)
}

func (c hookedConn) Write(b []byte) (int, error) {
	c.before(b)
	return c.Conn.Write(b)
}
