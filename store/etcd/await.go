package etcd

import (
	"context"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/store/clock"
	"github.com/holdfast-go/holdfast/store/queue"
)

const (
	// recheckEvery is how long a waiter relies on being told that the one before it has gone:
	// messages may come from a member that has stopped answering.
	recheckEvery = 3 * time.Second

	// placeLimit is how long a waiter tries to find its place before it reports an outage to the Locker. The place stays.
	placeLimit = 5 * time.Second

	watchPause = 100 * time.Millisecond // after a watch that has failed
)

// Await puts the key of r.Owner behind those that are there, and waits for its turn.
// It watches the one directly before it alone: a release wakes one waiter, however many there are.
// Only the first waiter for a place of a limit watches all.
func (s *etcdStore) Await(ctx context.Context, r holdfast.Request) error {
	return s.withLeaseRetry(r, func(x *attempt) error { return x.await(ctx) })
}

func (x *attempt) await(ctx context.Context) error {
	// The owner waits again, so a turn or a grant that it has not used is out of date.
	x.leases.change(x.Lease, func(c *ownerState) { c.first, c.heldRev = 0, 0 })
	c, err := x.leaseFor(ctx, x.Request)
	if err != nil {
		return err
	}
	every := time.Duration(c.secs) * time.Second / 3
	renewAt := c.until.Add(-2 * every)
	timer := time.NewTimer(every)
	defer timer.Stop()
	w := &watch{cancel: func() {}}
	defer func() { w.cancel() }()
	for {
		var renewing <-chan renewedLease
		if now := clock.Now(); renewAt <= now {
			renewAt = now.Add(every)
			renewing = x.startRenewal(ctx, c.lease)
		}
		limited, cancel := context.WithTimeout(ctx, placeLimit)
		p, err := x.findPlace(limited, c, w)
		cancel()
		if err == nil && renewing != nil {
			renewed := <-renewing
			err = renewed.err
			x.leases.change(x.Lease, func(c *ownerState) { c.alive = renewed.until })
		}
		if err != nil {
			return err
		}
		if c.place = p.own; p.before == "" {
			if x.Exclusive() { // nothing will ever be before it
				x.leases.change(x.Lease, func(c *ownerState) { c.first, c.seen = p.token, p.seen })
			}
			return nil
		}
		if p.before != w.key {
			w.cancel()
			w = x.watch(ctx, p.before, p.seen)
		}
		timer.Reset(min(recheckEvery, max(0, renewAt.Sub(clock.Now()))))
		select {
		case <-w.gone:
			w.key = ""
		case <-timer.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// place is a place in the queue.
type place struct {
	own    int64         // the create revision of the key there
	before string        // the key directly before it, or the prefix of all if it waits for any; "": it is its turn
	seen   int64         // the revision at which that was so
	token  fencing.Token // if it is its turn
}

// findPlace finds the place of the owner, or takes one. w watched the key before it.
func (x *attempt) findPlace(ctx context.Context, c ownerState, w *watch) (place, error) {
	if c.place == 0 {
		return x.join(ctx, c)
	}
	since := max(c.place, c.seen, w.revision.Load())
	if w.key != "" && w.key != x.lock { // it is there still, as a rule; to look for another one the server reads the whole queue
		resp, err := x.read(ctx, since, clientv3.OpGet(x.own), clientv3.OpGet(w.key))
		if err != nil {
			return place{}, err
		}
		before := firstKey(resp, 1).GetCreateRevision() // it may have lost its place, and have another one
		same := x.Exclusive() || firstKey(resp, 1).GetModRevision() <= w.since
		if same && firstKey(resp, 0).GetCreateRevision() == c.place && before > 0 && before < c.place {
			return place{own: c.place, before: w.key, seen: resp.Header.Revision}, nil
		}
	}
	reads := []clientv3.Op{clientv3.OpGet(x.own)}
	if x.Exclusive() {
		reads = append(reads, clientv3.OpGet(x.lock, append(clientv3.WithLastCreate(), clientv3.WithMaxCreateRev(c.place-1))...))
	} else {
		reads = append(reads, x.lastTwo(c.place), x.head(x.headSize))
	}
	resp, err := x.read(ctx, since, reads...)
	if err != nil {
		return place{}, err
	}
	if own := firstKey(resp, 0); own == nil || own.CreateRevision != c.place { // somebody has deleted it
		x.leases.change(x.Lease, func(c *ownerState) { c.deleted = true })
		return x.join(ctx, c)
	}
	if !x.Exclusive() {
		v, _ := viewOf(resp, nil)
		return x.placeIn(ctx, v)
	}
	return place{c.place, string(firstKey(resp, 1).GetKey()), resp.Header.Revision, entryOf(firstKey(resp, 0)).Token}, nil
}

// join adds the key to the end of the queue, unless that is full.
func (x *attempt) join(ctx context.Context, c ownerState) (place, error) {
	ops := []clientv3.Op{clientv3.OpPut(x.own, queue.NewWaiter(ctx, x.Request).Text(), clientv3.WithLease(c.id)), x.lastTwo(0)}
	needsHolders := !x.Exclusive() || x.MaxWaiters > 0
	if needsHolders {
		ops = append(ops, x.head(x.headSize))
	}
	resp, err := x.retry(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return x.put(x.Lease, x.client.Txn(ctx).If(clientv3.Compare(clientv3.CreateRevision(x.own), "=", 0)).
			Then(ops...).Else(clientv3.OpGet(x.own)))
	})
	if err != nil {
		return place{}, err
	}
	p := place{own: resp.Header.Revision, seen: resp.Header.Revision}
	if !resp.Succeeded { // an earlier try has done it
		p.own = firstKey(resp, 0).CreateRevision
	}
	x.leases.change(x.Lease, func(c *ownerState) { c.place, c.seen = p.own, p.seen })
	if !resp.Succeeded {
		c.place, c.seen = p.own, p.seen
		return x.findPlace(ctx, c, &watch{})
	}
	if !needsHolders {
		p.token = fencing.Token(p.own)
		if last := resp.Responses[1].GetResponseRange().GetKvs(); len(last) > 1 {
			p.before = string(last[1].Key)
		}
		return p, nil
	}
	v, _ := viewOf(resp, nil)
	if !x.decides(v) {
		v, err = x.widen(ctx, v)
		if err != nil {
			return place{}, err
		}
	}
	waitersAhead := v.Index(x.own) + v.omitted - v.Holders()
	if x.MaxWaiters > 0 && waitersAhead >= x.MaxWaiters {
		return place{}, x.full(ctx)
	}
	return x.placeIn(ctx, v)
}

// full gives up a place that is one too many.
func (x *attempt) full(ctx context.Context) error {
	if err := x.release(ctx, x.Lease); err != nil {
		return err
	}
	resp, err := x.read(ctx, 0, x.firstAndOwn()...)
	if err != nil {
		return err
	}
	held := &holdfast.HeldError{Key: x.Key}
	if first := firstKey(resp, 0); first != nil {
		held = x.held(ctx, first)
	}
	held.Full = true
	return held
}

// watch waits for one key to go. For a reader or a place a change counts as that, too.
type watch struct {
	key      string
	since    int64         // the revision after which it begins
	gone     chan struct{} // closed when the key has gone, or nothing more will be heard
	revision atomic.Int64  // at which it has gone
	cancel   context.CancelFunc
}

// watch begins to watch key, which was there at revision. Its caller cancels it.
func (x *attempt) watch(ctx context.Context, key string, revision int64) *watch {
	opts := []clientv3.OpOption{clientv3.WithRev(revision + 1)}
	switch {
	case key == x.lock:
		opts = append(opts, clientv3.WithFilterPut(), clientv3.WithPrefix())
	case x.Exclusive():
		opts = append(opts, clientv3.WithFilterPut())
	}
	ctx, cancel := context.WithCancel(ctx)
	w := &watch{key: key, since: revision, gone: make(chan struct{}), cancel: cancel}
	x.group.Start(func() { // ends with ctx, or the key
		defer close(w.gone)
		w.revision.Store(x.awaitEvent(ctx, ofWaiters, key, opts...))
		if w.revision.Load() == 0 {
			sleep(ctx, watchPause)
		}
	})
	return w
}
