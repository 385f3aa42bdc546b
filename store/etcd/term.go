package etcd

import (
	"context"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast/store/clock"
)

// minElection is less than it takes until another leads whose predecessor stands still: the others wait for a second first, by
// default, and etcd's guide to tuning has more than this even for the fastest networks.
const minElection = 250 * time.Millisecond

// termOf finds out in which term renewals were answered that were sent at sent; 0: it is not known yet. Since then the
// caller has asked something else to which a majority has agreed, and so s.term was the latest at some moment since sent.
// If there was no time for an election after that, s.term is the answer. Else it takes another question. took is how long
// the leader has taken to answer.
func (s *etcdStore) termOf(ctx context.Context, sent clock.Instant, took time.Duration, key string) *atomic.Uint64 {
	term := new(atomic.Uint64)
	if s.proxied.Load() { // nobody knows when, see detectProxy
		return term
	}
	if clock.Now().Sub(sent) < minElection {
		term.Store(s.term.Load())
		return term
	}
	asked := make(chan struct{})
	s.group.Start(func() { // ends with ctx, at the latest
		defer close(asked)
		resp, err := s.read(ctx, 0, clientv3.OpGet(key, clientv3.WithCountOnly()))
		if err == nil {
			term.Store(resp.Header.RaftTerm)
		}
	})
	resendAfter := s.resendAfter()
	if took > resendAfter { // There was no leader, presumably. Members take half a second to know the next one's term, and a
		resendAfter = 0 // new lease may be sooner there.
	}
	select {
	case <-asked:
	case <-time.After(resendAfter):
	}
	return term
}
