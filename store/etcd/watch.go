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

// progressEvery is how far a watch may fall behind the writes of others.
const progressEvery = 2 * time.Second

var errWatchEnded = errors.New("the etcd watch on the lock's key was closed")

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
	name := string(of) + strconv.FormatInt(stream, 10)
	ctx, cancel := context.WithCancel(metadata.AppendToOutgoingContext(clientv3.WithRequireLeader(ctx), "watches", name))
	defer cancel()
	responses := s.client.Watch(ctx, key, opts...)
	ticker := time.NewTicker(progressEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
			s.requestProgress(ctx, name)
		case resp, open := <-responses:
			switch {
			case !open:
				return 0
			case isStaleAuth(resp.Err()): // that of the stream, which older watches keep open
				s.watchStream.CompareAndSwap(stream, stream+1)
				return 0
			case len(resp.Events) > 0:
				return resp.Events[0].Kv.ModRevision
			}
		}
	}
}

// requestProgress moves all watches of a stream to the present revision, unless another of them has just done so. ctx is that
// of a watch. After a reconnect the client resumes each at the last revision that it has heard of, and the server reads all
// writes since then while it blocks new ones. Its own notifications come only every ten minutes.
func (s *etcdStore) requestProgress(ctx context.Context, stream string) {
	if s.proxied.Load() { // A gRPC proxy does not support the request.
		return
	}
	_, recent := s.progressed.LoadOrStore(stream, true)
	if recent {
		return
	}
	time.AfterFunc(progressEvery/2, func() { s.progressed.Delete(stream) })
	_ = s.client.RequestProgress(ctx) // If the stream has failed, its watches end.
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
	c, _ := b.leases.of(l)
	if kv := firstKey(resp, 0); kv != nil && !c.cameBack(kv) {
		b.keepStreamOpen(own)
		deletedAt := b.awaitEvent(ctx, ofHolders, own, clientv3.WithRev(resp.Header.Revision+1), clientv3.WithFilterPut())
		if deletedAt == 0 {
			return errWatchEnded
		}
	}
	c, _ = b.leases.of(l)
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
