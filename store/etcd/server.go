package etcd

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/holdfast-go/holdfast/store/clock"
)

// checkVersions warns, in the background, if a member has a version with stale reads. It uses the
// client's connections, which take requests in turn: Client.Status would dial one for each member.
func (s *etcdStore) checkVersions() {
	ctx, cancel := context.WithTimeout(s.base, time.Minute)
	s.stopCheck = cancel
	conn := s.client.ActiveConnection()
	if conn == nil { // inside the server's process, which is as new as the client
		return
	}
	var warn sync.Once
	for range s.client.Endpoints() {
		s.group.Start(func() { // ends with ctx, at the latest
			resp, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{})
			if err == nil && readsStale(resp.Version) {
				warn.Do(func() {
					s.log.Warn("etcd: this version may confirm a lock that no longer exists; upgrade the etcd servers to 3.5.28, 3.6.9 or later", "version", resp.Version)
				})
			}
		})
	}
}

// readsStale reports whether a member of this version may answer a linearizable read with old data after it
// was paused. Renewals rely on such reads for the key and for the term.
func readsStale(version string) bool {
	v := make([]int, 3)
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &v[0], &v[1], &v[2]); err != nil {
		return false
	}
	return slices.Compare(v, []int{3, 5, 28}) < 0 || v[0] == 3 && v[1] == 6 && v[2] < 9
}

// detectProxy judges the first answer on a stream of renewals, which begins with a renewal of no lease. A member
// answers in order, and that one with a TTL of 0. "etcd grpc-proxy" answers in any order, and that one with -1.
//
// The proxy does not pass renewals on. It renews by its own timer while the stream is open, and hands out the
// next answer that it gets, which may be older than our request. So behind it no renewal extends validity: each
// gives the lock a new lease, as after an election.
func (s *etcdStore) detectProxy(first *pb.LeaseKeepAliveResponse) bool {
	proxy := first.ID != 0 || first.TTL != 0
	if proxy && !s.proxied.Swap(true) {
		s.group.Start(func() { // ends when the handler returns
			s.log.Warn("etcd: the cluster is behind a gRPC proxy, so each renewal costs three writes; connect to the members instead")
		})
	}
	return proxy
}

const (
	// Timeouts are logged when at least minTimeouts have come over timeoutsLogged, without a gap of timeoutsGap. A client with
	// the recommended keepalive has dropped a silent member before that.
	minTimeouts    = 5
	timeoutsLogged = 15 * time.Second
	timeoutsGap    = 30 * time.Second
	timeoutsAgain  = 10 * time.Minute
)

// timeouts is a series of requests that had to be sent again, although the client was connected.
type timeouts struct {
	mu                      sync.Mutex
	count                   int
	first, last, quietUntil clock.Instant
}

// add counts a timeout, and reports whether to log the series now.
func (t *timeouts) add(now clock.Instant) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.count == 0 || now.Sub(t.last) >= timeoutsGap {
		t.count, t.first = 0, now
	}
	t.count, t.last = t.count+1, now
	if t.count < minTimeouts || now.Sub(t.first) < timeoutsLogged || now < t.quietUntil {
		return false
	}
	t.quietUntil = now.Add(timeoutsAgain)
	return true
}

// noteTimeout warns if requests keep timing out. Without keepalive the client goes on sending them to a member that hangs.
func (s *etcdStore) noteTimeout() {
	if s.unconnected() != nil {
		return
	}
	due := s.timeouts.add(clock.Now())
	if due {
		s.group.Start(func() { // ends when the handler returns
			s.log.Warn("etcd: requests keep timing out, so a member hangs or the cluster is overloaded; "+
				"to make the client stop using a member that hangs, set DialKeepAliveTime and DialKeepAliveTimeout in clientv3.Config",
				"endpoints", s.client.Endpoints())
		})
	}
}
