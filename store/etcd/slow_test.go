package etcd

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// A member passes renewals on to the leader one after the other, for each stream that a client has. So where the leader is far
// away, many locks are renewed in time only if they are in flight together, and few share a stream. The test counts that, and
// does not race against the leases: how long a round trip takes depends on the machine.
func TestManyFarFromTheLeader(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const locks, maxOnOneStream = 200, 32
	var proxies []*faultproxy.Stream
	x := startBehind(t, 3, func(peer string) string {
		p := faultproxy.NewStream(t, peer)
		proxies = append(proxies, p)
		return p.Addr()
	})
	follower := x.members[(x.leader()+1)%len(x.members)]
	var flights renewalFlights
	s := bareStore(t, x.client(at(follower.host), func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(flights.intercept))
	}))
	defer s.Drain(time.Second)
	leases := make([]holdfast.Lease, locks)
	for i := range leases {
		leases[i] = holdfast.Lease{Key: fmt.Sprint("far", i), Owner: fmt.Sprint("x/", i), TTL: time.Hour}
		redistest.Eventually(t, patience, "the lock is granted", func() bool {
			_, err := s.Acquire(t.Context(), holdfast.Request{Lease: leases[i]})
			return err == nil
		})
	}
	for _, p := range proxies {
		p.Jitter(100 * time.Millisecond)
	}

	redistest.Eventually(t, patience, "all are renewed, and most were in flight together", func() bool {
		err := errors.Join(s.Renew(t.Context(), leases)...)
		require.NotErrorIs(t, err, holdfast.ErrLost)
		onOneStream, inAll := flights.peaks()
		require.LessOrEqual(t, onOneStream, maxOnOneStream, "renewals in flight on one stream")
		return err == nil && inAll > locks/2
	})
}

// renewalFlights counts the renewals that a client has sent, and whose replies have not come.
type renewalFlights struct {
	mu                         sync.Mutex
	streams                    []*countedStream
	peakOnOneStream, peakInAll int
}

// countedStream is a keepalive stream of [renewalFlights].
type countedStream struct {
	grpc.ClientStream
	flights  *renewalFlights
	inFlight int // guarded by flights.mu
}

func (f *renewalFlights) intercept(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, cc, method, opts...)
	if err != nil || desc.StreamName != "LeaseKeepAlive" {
		return stream, err
	}
	counted := &countedStream{ClientStream: stream, flights: f}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.streams = append(f.streams, counted)
	return counted, nil
}

func (f *renewalFlights) add(stream *countedStream, n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	stream.inFlight += n
	inAll := 0
	for _, other := range f.streams {
		if other.Context().Err() == nil { // Nothing is in flight on a stream that has been given up.
			inAll += other.inFlight
		}
	}
	f.peakOnOneStream, f.peakInAll = max(f.peakOnOneStream, stream.inFlight), max(f.peakInAll, inAll)
}

// peaks returns the most renewals that have been in flight at once.
func (f *renewalFlights) peaks() (onOneStream, inAll int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.peakOnOneStream, f.peakInAll
}

func (c *countedStream) SendMsg(m any) error {
	c.flights.add(c, 1)
	return c.ClientStream.SendMsg(m)
}

func (c *countedStream) RecvMsg(m any) error {
	defer c.flights.add(c, -1)
	return c.ClientStream.RecvMsg(m)
}

func TestSuddenlySlow(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 1)
	storetest.SuddenlySlow(t, x.members[0].host, func(servers []string, ttl holdfast.Option) *holdfast.Locker {
		return x.locker(x.client(at(servers...)), ttl)
	})
}
