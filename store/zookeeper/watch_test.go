package zookeeper

import (
	"context"
	"encoding/binary"
	"net"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// CommonServer returns the address of a server that all tests share. TestMain sets it.
var CommonServer func(testing.TB) []string

// newLocker returns a Locker that is closed with t, and its store.
func newLocker(t *testing.T, servers []string, opts ...holdfast.Option) (*holdfast.Locker, *zkStore) {
	l, err := New(servers, append(opts, WithTick(zktest.Tick), storetest.Quiet)...)
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l, l.Store().(*zkStore)
}

// The client keeps what watches a node until that goes. Waiters that give up on a lock that is held for
// days leave nothing behind.
func TestWatchesAreShared(t *testing.T) {
	t.Parallel()
	l, s := newLocker(t, CommonServer(t), WithRoot("/shared"))
	k := storetest.Acquire(t, l, "k")
	for range 30 {
		_, err := l.Acquire(t.Context(), "k", holdfast.WithWait(100*time.Millisecond))
		require.Error(t, err)
	}
	require.LessOrEqual(t, watching(s.link.zk), 2, "the anchor, and the holder")
	require.NoError(t, k.Release())
}

// On a new connection the client names its watches to the server, and reads for that what the answers to other
// requests write. So these are sent later.
func TestWatchesComeFirst(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const cuts, askers = 20, 8
	p := faultproxy.NewStream(t, CommonServer(t)[0])
	l, s := newLocker(t, []string{p.Addr()}, WithRoot("/first"), holdfast.WithTTL(20*time.Second))
	recorder := &recordingDialer{}
	s.link.dialer = recorder // nothing is dialled before the first call
	k := storetest.Acquire(t, l, "k")
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() { _, _ = l.Acquire(ctx, "k", holdfast.WithWait(time.Hour)) }) // ended by cancel
	for i := range askers {
		wg.Go(func() { // ended by cancel
			for ctx.Err() == nil {
				if k, err := l.TryAcquire(ctx, strconv.Itoa(i)); err == nil {
					_ = k.Release()
				}
			}
		})
	}
	redistest.Eventually(t, time.Minute, "somebody waits", func() bool { return watching(s.link.zk) == 2 })
	for i := range cuts {
		p.CutAll()
		redistest.Eventually(t, time.Minute, "it is connected anew", func() bool { return len(recorder.firstRequests()) > i+1 })
		time.Sleep(2 * minUptime)
	}
	require.NoError(t, k.Release())
	for _, kind := range recorder.firstRequests()[1:] {
		require.EqualValues(t, setWatches, kind)
	}
}

// recordingDialer records the kind of the first request on each of its connections.
type recordingDialer struct {
	net.Dialer

	mu    sync.Mutex
	kinds []uint32
}

func (d *recordingDialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := d.Dialer.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &recordedConn{Conn: conn, dialer: d}, nil
}

func (d *recordingDialer) firstRequests() []uint32 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Clone(d.kinds)
}

// recordedConn is a connection of a recordingDialer.
type recordedConn struct {
	net.Conn
	dialer *recordingDialer
	writes int // guarded by dialer.mu
}

func (c *recordedConn) Write(b []byte) (int, error) {
	c.dialer.mu.Lock()
	if c.writes++; c.writes == 2 { // the first is the greeting
		c.dialer.kinds = append(c.dialer.kinds, binary.BigEndian.Uint32(b[8:]))
	}
	c.dialer.mu.Unlock()
	return c.Conn.Write(b)
}

// A Release of what nobody knows, which the servers do not answer, is not remembered for ever.
func TestRecordsEnd(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	p := faultproxy.NewStream(t, CommonServer(t)[0])
	l, s := newLocker(t, []string{p.Addr()}, WithRoot("/records"), holdfast.WithTTL(2*time.Second))
	records := func() int {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.places)
	}
	redistest.Eventually(t, time.Minute, "there was an outage that it did not notice before", func() bool {
		k := storetest.Acquire(t, l, "k") // so that there is a connection
		_ = k.Release()
		p.Hold(true, true)
		defer p.Hold(false, false)
		return s.Release(t.Context(), holdfast.Lease{Key: "k", Owner: "nobody/1"}) != nil && records() > 0
	})
	redistest.Eventually(t, time.Minute, "nothing is remembered", func() bool { return records() == 0 })
}

// watching returns how many channels a client keeps for watches, which it does not tell.
func watching(c *zk.Conn) (n int) {
	fields := reflect.ValueOf(c).Elem()
	mu := (*sync.Mutex)(fields.FieldByName("watchersLock").Addr().UnsafePointer())
	mu.Lock()
	defer mu.Unlock()
	for all := fields.FieldByName("watchers").MapRange(); all.Next(); {
		n += all.Value().Len()
	}
	return n
}
