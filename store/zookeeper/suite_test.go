package zookeeper_test

import (
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

// What every foundation must do.
func TestStore(t *testing.T) {
	redistest.Long(t)
	if !redistest.Alone(t) { // no other test may use Lockers meanwhile
		return
	}
	const unit = 1200 * time.Millisecond
	members := zktest.Start(t, 3, "syncLimit=150") // a member that a busy machine holds up is no reason to elect
	network := storetest.NewNetwork(t, zktest.Addrs(members)...)
	warmUp(t, network.Addrs(), 2*unit)
	c := client(t, zktest.Addrs(members))
	path := func(key string) string { return "/holdfast/" + strings.ReplaceAll(key, "'", "%27") }
	holdfasttest.TestStore(t, holdfasttest.Foundation{
		TTL: unit,
		New: func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
			l, err := zookeeper.New(network.Addrs(), append([]holdfast.Option{zookeeper.WithTick(zktest.Tick), zookeeper.WithLongestTTL(4 * unit)}, opts...)...)
			require.NoError(t, err)
			return l
		},
		Cut: network.Hang,
		Failover: func(t *testing.T) {
			first, others := zktest.Leader(t, members)
			first.Kill()
			zktest.Leader(t, others)
			t.Cleanup(func() { require.NoError(t, first.Start()) })
		},
		Forget: func(t *testing.T, key string) {
			names := nodes(t, c, path(key))
			require.NotEmpty(t, names, "the lock has no node to delete")
			for _, name := range names {
				require.NoError(t, c.Delete(path(key)+"/"+name, -1))
			}
		},
		Left: func(t *testing.T) (left []string) {
			for _, name := range nodes(t, c, "/holdfast") {
				if name != "~ticks" {
					left = append(left, nodes(t, c, "/holdfast/"+name)...)
				}
			}
			return left
		},
	})
}

// warmUp waits until the ensemble serves a burst of locks within limit. A JVM that has just started, beside those of
// other tests, is too slow for the short leases of the suite.
func warmUp(t *testing.T, servers []string, limit time.Duration) {
	l := locker(t, servers, zookeeper.WithRoot("/warm-up"))
	defer l.Close()
	for end := time.Now().Add(patience); time.Now().Before(end); { // then the machine is just slow, which is no fault
		start := time.Now()
		var wg sync.WaitGroup
		for i := range 200 {
			wg.Go(func() { <-storetest.StartWaiter(t, l, strconv.Itoa(i)) }) //nolint:errcheck // This only waits for the end. It ends with its lock.
		}
		wg.Wait()
		if time.Since(start) < limit {
			return
		}
	}
}
