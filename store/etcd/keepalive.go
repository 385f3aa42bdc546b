package etcd

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast/store/clock"
)

const (
	leasesPerStream = 16 // renewals for which another stream is worth opening
	maxStreams      = 16
)

// renewers renew leases. A member that does not lead passes the renewals of one stream on to the leader one after the
// other: if that is 20 ms away, 50 in a second. So many take several streams.
type renewers [maxStreams]renewer

// renew renews leases. For each it returns the TTL that it has at the server, in seconds, 0 if
// there is no such lease, or an error.
func (r *renewers) renew(ctx context.Context, ids []clientv3.LeaseID) []keepAliveResult {
	n := min(1+len(ids)/leasesPerStream, len(r))
	if n == 1 {
		return r[0].renew(ctx, ids)
	}
	got := make([]keepAliveResult, len(ids))
	var all sync.WaitGroup
	for i := range n {
		from, to := i*len(ids)/n, (i+1)*len(ids)/n
		all.Go(func() { copy(got[from:to], r[i].renew(ctx, ids[from:to])) }) // ends with ctx, at the latest
	}
	all.Wait()
	return got
}

// end ends all streams. Later calls open others.
func (r *renewers) end() {
	for i := range r {
		r[i].end()
	}
}

// renewer renews leases over one stream that it opens when it is first needed.
//
// The client's own ways do not do. KeepAlive renews by itself until the process ends, whatever
// has become of the lock, and does not tell when the renewal was sent that was answered, from
// which validity counts. KeepAliveOnce opens a stream each time, for which a client with a
// password logs in anew: that costs the server more than all else here.
type renewer struct {
	store *etcdStore

	mu      sync.Mutex
	current *stream // the stream in use; nil: none
}

// renew renews leases, on a new stream if this one fails.
func (r *renewer) renew(ctx context.Context, ids []clientv3.LeaseID) []keepAliveResult {
	ctx, cancel := r.store.withTimeout(ctx, time.Hour)
	defer cancel()
	got := make([]keepAliveResult, len(ids))
	open := make([]int, len(ids)) // those without an answer
	for i := range open {
		open[i] = i
	}
	for n := 1; len(open) > 0; n++ {
		if r.store.client.ActiveConnection() == nil || r.store.proxied.Load() {
			var wg sync.WaitGroup
			for _, at := range open {
				wg.Go(func() { got[at] = r.once(ctx, ids[at]) }) // ends with ctx, at the latest
			}
			wg.Wait()
			break
		}
		st, resendAfter := r.stream(), r.store.resendAfter()
		tick := time.NewTicker(resendAfter)
		sent := make([]*keepAlive, len(open))
		for i, at := range open {
			sent[i] = &keepAlive{id: ids[at], done: make(chan struct{})}
			st.wait(ctx, st.out, sent[i], tick.C, resendAfter)
		}
		var still []int
		refused := false // then the server has ended the stream for that, and is ready for another
		for i, at := range open {
			got[at] = st.wait(ctx, nil, sent[i], tick.C, resendAfter)
			switch err := got[at].err; {
			case err == nil:
			case isTransient(err), isStaleAuth(err): // a new stream has a new one
				still = append(still, at)
			default:
				refused = true
			}
		}
		tick.Stop()
		if open = still; ctx.Err() != nil || n == maxTries {
			break
		}
		if len(open) > 0 && !refused {
			sleep(ctx, retryPause<<(n-1))
		}
	}
	return got
}

// once renews a lease on a stream of its own: a client inside the server's process has no other way, and a
// proxy would go on renewing for a stream that stays open.
func (r *renewer) once(ctx context.Context, id clientv3.LeaseID) keepAliveResult {
	sent := clock.Now()
	resp, err := r.store.client.KeepAliveOnce(ctx, id)
	switch {
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		return keepAliveResult{}
	case err != nil:
		return keepAliveResult{err: err}
	}
	return keepAliveResult{ttl: resp.TTL, took: clock.Now().Sub(sent)}
}

// end ends the stream. A later call opens another one.
func (r *renewer) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current != nil {
		r.current.cancel(context.Canceled)
	}
}

// stream returns the stream in use, or a new one.
func (r *renewer) stream() *stream {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.current != nil && r.current.ctx.Err() == nil {
		return r.current
	}
	st := &stream{out: make(chan *keepAlive), since: clock.Now()}
	if r.current != nil {
		st.backoff = r.current.nextBackoff()
	}
	st.ctx, st.cancel = context.WithCancelCause(r.store.base)
	r.current = st
	r.store.group.Start(func() { st.run(r.store) }) // ends with the stream
	return st
}

// renewedLease is a lease that was renewed.
type renewedLease struct {
	lease               // until as if the renewal counted
	sent  clock.Instant // before it was asked for
	took  time.Duration // the answer, at its last try
	err   error
}

// startRenewal renews a lease, unless it is none, while the caller asks something else.
func (s *etcdStore) startRenewal(ctx context.Context, l lease) <-chan renewedLease {
	done := make(chan renewedLease, 1)
	if l.id == clientv3.NoLease {
		done <- renewedLease{}
		return done
	}
	sent := clock.Now()
	l.until = expiry(sent, l.secs)
	s.group.Start(func() { // ends with ctx, at the latest
		got := s.renewers.renew(ctx, []clientv3.LeaseID{l.id})[0]
		if got.err == nil && got.ttl == 0 {
			got.err = rpctypes.ErrLeaseNotFound
		}
		done <- renewedLease{l, sent, got.took, got.err}
	})
	return done
}
