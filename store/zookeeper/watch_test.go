package zookeeper

import (
	"context"
	"encoding/binary"
	"reflect"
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
	var mu sync.Mutex
	var firsts []uint32 // what was sent first after each greeting
	greeted := false
	p.HoldRepliesTo(func(b []byte) bool {
		mu.Lock()
		defer mu.Unlock()
		for ; len(b) >= 12; b = b[min(len(b), 4+int(binary.BigEndian.Uint32(b))):] {
			if binary.BigEndian.Uint32(b[4:]) == 0 { // no request has the number 0
				greeted = true
			} else if greeted {
				firsts, greeted = append(firsts, binary.BigEndian.Uint32(b[8:])), false
			}
		}
		return false
	})
	l, s := newLocker(t, []string{p.Addr()}, WithRoot("/first"), holdfast.WithTTL(20*time.Second))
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
		redistest.Eventually(t, time.Minute, "it is connected anew", func() bool {
			mu.Lock()
			defer mu.Unlock()
			return len(firsts) > i+1
		})
		time.Sleep(2 * minUptime)
	}
	require.NoError(t, k.Release())
	mu.Lock()
	defer mu.Unlock()
	for _, kind := range firsts[1:] {
		require.EqualValues(t, setWatches, kind)
	}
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
