package etcd

import (
	"context"
	"errors"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/clock"
)

// streamLinger is how long keepStreamOpen does that.
const streamLinger = time.Minute

var errWatchEnded = errors.New("the watch has ended")

// watchers names a stream of watches. Holders keep theirs open, also on a member that has stopped answering, and waiters must
// not be tied to that.
type watchers string

const (
	ofHolders watchers = "holders"
	ofWaiters watchers = "waiters"
)

// awaitEvent returns the revision of the first event of a watch, or 0 if that has ended without one.
func (s *etcdStore) awaitEvent(ctx context.Context, of watchers, key string, opts ...clientv3.OpOption) int64 {
	// A member without a leader tells nothing. The client has one stream for all watches whose metadata is the same.
	stream := s.watchStream.Load()
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(clientv3.WithRequireLeader(ctx), "watches", string(of)+strconv.FormatInt(stream, 10)))
	defer cancel()
	for resp := range s.client.Watch(ctx, key, opts...) {
		if isStaleAuth(resp.Err()) { // that of the stream, which older watches keep open
			s.watchStream.CompareAndSwap(stream, stream+1)
			break
		}
		if len(resp.Events) > 0 {
			return resp.Events[0].Kv.ModRevision
		}
	}
	return 0
}

// AwaitChange implements [queue.Backend].
func (b backend) AwaitChange(ctx context.Context, l holdfast.Lease) error {
	own := namesOf(l).own
	err := b.startingWatch.enter(ctx)
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, recheckEvery)
	resp, err := b.read(limited, 0, clientv3.OpGet(own, clientv3.WithKeysOnly()))
	cancel()
	b.startingWatch.leave()
	if err != nil {
		return b.classify(err)
	}
	if firstKey(resp, 0) != nil {
		b.keepStreamOpen(own)
		deletedAt := b.awaitEvent(ctx, ofHolders, own, clientv3.WithRev(resp.Header.Revision+1), clientv3.WithFilterPut())
		if deletedAt == 0 {
			return errWatchEnded
		}
	}
	c, _ := b.leases.of(l.Owner)
	if clock.Now() < c.until {
		return &holdfast.LostError{Key: l.Key, Reason: holdfast.LostBroken}
	}
	return &holdfast.LostError{Key: l.Key, Reason: holdfast.LostGone}
}

// keepStreamOpen watches key for no events. The client closes its stream with the last watch, and with a password logs in
// for each new one, which would cost the server far more than the lock does.
func (s *etcdStore) keepStreamOpen(key string) {
	if s.client.Username == "" || s.streamKept.Swap(true) {
		return
	}
	s.group.Start(func() { // ends with ctx
		defer s.streamKept.Store(false)
		ctx, cancel := context.WithTimeout(s.open, streamLinger)
		defer cancel()
		s.awaitEvent(ctx, ofHolders, key, clientv3.WithFilterPut(), clientv3.WithFilterDelete())
	})
}
