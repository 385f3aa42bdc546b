package etcd

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/clock"
)

// keysPerRead is how many keys one request asks for. Servers allow 128 by default (--max-txn-ops).
const keysPerRead = 100

// Renew renews the leases of the keys, and looks whether the keys are there: an operator may
// have deleted one, whose lease lives on. Both go out at the same time.
func (s *etcdStore) Renew(ctx context.Context, leases []holdfast.Lease) []error {
	var ids []clientv3.LeaseID
	for _, l := range leases {
		if c, known := s.leases.of(l); known {
			ids = append(append(ids, c.id), c.others...)
		}
	}
	x := &renewal{etcdStore: s, sent: clock.Now(), answers: make(map[clientv3.LeaseID]keepAliveResult)}
	var wg sync.WaitGroup
	wg.Go(func() { x.keepAlive(ctx, ids) }) // ends with ctx, at the latest
	kvs, errs := s.find(ctx, leases)
	x.kvs = kvs
	wg.Wait()
	var late []clientv3.LeaseID // cut off by refusals of others, whose keys may not be read either
	for _, kv := range kvs {
		if got := x.answers[clientv3.LeaseID(kv.GetLease())]; got.err != nil && isTransient(got.err) {
			late = append(late, clientv3.LeaseID(kv.Lease))
		}
	}
	x.keepAlive(ctx, late)
	if i := slices.Index(errs, nil); i >= 0 { // its key may be read
		x.term = s.termOf(ctx, x.sent, x.took, namesOf(leases[i]).own)
	}
	for i, l := range leases {
		if errs[i] == nil {
			errs[i] = x.result(ctx, l, i)
		}
	}
	x.replaceLeases(ctx, leases, errs)
	for i := range errs {
		errs[i] = s.classify(errs[i])
	}
	return errs
}

var (
	errOutdated = errors.New("the renewal is not confirmed until holdfast has moved the lock to a new etcd lease")
	errElected  = errors.New("the renewal is not confirmed, because etcd may have elected a new leader meanwhile")
)

// renewal is one call of Renew.
type renewal struct {
	*etcdStore
	sent    clock.Instant
	kvs     []*mvccpb.KeyValue // of the leases
	answers map[clientv3.LeaseID]keepAliveResult
	took    time.Duration  // the soonest; 0: none has come
	term    *atomic.Uint64 // in which they were given; 0: it is not known yet
}

func (x *renewal) keepAlive(ctx context.Context, ids []clientv3.LeaseID) {
	if len(ids) == 0 {
		return
	}
	for i, got := range x.renewers.renew(ctx, ids) {
		x.answers[ids[i]] = got
		if got.took > 0 && (x.took == 0 || got.took < x.took) {
			x.took = got.took
		}
	}
}

// find returns the keys of the leases, nil for those that are not there.
func (s *etcdStore) find(ctx context.Context, leases []holdfast.Lease) (kvs []*mvccpb.KeyValue, errs []error) {
	kvs, errs = make([]*mvccpb.KeyValue, len(leases)), make([]error, len(leases))
	var wg sync.WaitGroup
	defer wg.Wait()
	for from := 0; from < len(leases); from += keysPerRead {
		to := min(from+keysPerRead, len(leases))
		wg.Go(func() { s.findSome(ctx, leases[from:to], kvs[from:to], errs[from:to]) }) // ends with ctx, at the latest
	}
	return kvs, errs
}

func (s *etcdStore) findSome(ctx context.Context, leases []holdfast.Lease, kvs []*mvccpb.KeyValue, errs []error) {
	ops := make([]clientv3.Op, len(leases))
	for i, l := range leases {
		ops[i] = clientv3.OpGet(namesOf(l).own)
	}
	resp, err := s.read(ctx, 0, ops...)
	if half := len(leases) / 2; half > 0 && isFinal(s.classify(err)) {
		// One that is refused, or too many or too long for one request, must not cost the others.
		s.findSome(ctx, leases[:half], kvs[:half], errs[:half])
		s.findSome(ctx, leases[half:], kvs[half:], errs[half:])
		return
	}
	for i := range leases {
		if errs[i] = err; err == nil {
			kvs[i] = firstKey(resp, i)
		}
	}
}

// result is the result for l, the i-th.
func (x *renewal) result(ctx context.Context, l holdfast.Lease, i int) error {
	kv := x.kvs[i]
	c, _ := x.leases.of(l)
	if c.cameBack(kv) {
		kv = nil
	}
	if kv == nil && x.answers[c.id].ttl > 0 { // The lease lives, so somebody has deleted the key.
		x.reportBreak(ctx, l)
	}
	if !inUse(kv) {
		return x.lost(l, kv)
	}
	id := clientv3.LeaseID(kv.Lease)
	got, asked := x.answers[id]
	switch {
	case c.until >= x.sent.Add(l.TTL) && len(c.others) == 0: // another call has given it a new one
		return nil
	case !asked: // it was forgotten, or somebody has put the key by hand
		return errOutdated
	case got.err != nil:
		return got.err
	case got.ttl == 0: // it has ended since the key was seen, or an Extend has given the key another one
		return x.resultNow(ctx, l, i)
	case got.ttl < seconds(l.TTL) || id != c.id:
		return errOutdated
	case !x.counts(l, id):
		return errElected
	}
	var err error
	x.leases.change(l, func(c *ownerState) {
		c.others = slices.DeleteFunc(slices.Clone(c.others), func(id clientv3.LeaseID) bool {
			got, asked := x.answers[id]
			if got.err != nil {
				err = got.err
			}
			return asked && got.err == nil && got.ttl == 0 // then no command can give it to the key any more
		})
	})
	return err
}

// reportBreak tells the Locker the reason for the loss of a lock that was broken, and had no watch. It gives up soon: the loss
// itself, and the other renewals, matter more.
func (x *renewal) reportBreak(ctx context.Context, l holdfast.Lease) {
	left := x.sent.Add(2 * x.resendAfter()).Sub(clock.Now())
	if left <= 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, left)
	defer cancel()
	broken, _ := x.wasBroken(ctx, l, 0)
	if broken {
		x.broken(l.Owner)
	}
}

// counts reports whether l has the lease id that was renewed, in the term in which it was granted, and notes it.
func (x *renewal) counts(l holdfast.Lease, id clientv3.LeaseID) bool {
	c, _ := x.leases.of(l)
	if c.id != id || c.term == 0 || c.term != x.term.Load() {
		return false
	}
	c.until = expiry(x.sent, c.secs)
	x.leases.raise(l, c.lease)
	return true
}

// resultNow reads the key of l, the i-th, again: a member, perhaps a deposed leader, has reported its lease gone.
func (x *renewal) resultNow(ctx context.Context, l holdfast.Lease, i int) error {
	resp, err := x.read(ctx, 0, clientv3.OpGet(namesOf(l).own))
	if err != nil {
		return err
	}
	if x.kvs[i] = firstKey(resp, 0); x.kvs[i] == nil {
		return x.lost(l, nil)
	}
	return errOutdated
}

// replaceLeases gives new leases to those that need them: to all after each election.
func (x *renewal) replaceLeases(ctx context.Context, leases []holdfast.Lease, errs []error) {
	few := make(semaphore, maxConcurrent)
	var wg sync.WaitGroup
	defer wg.Wait()
	for i, l := range leases {
		why := errs[i]
		if !errors.Is(why, errOutdated) && !errors.Is(why, errElected) {
			continue
		}
		if errs[i] = few.enter(ctx); errs[i] == nil {
			wg.Go(func() { // ends with ctx, at the latest
				defer few.leave()
				errs[i] = x.replaceOne(ctx, l, x.kvs[i], errors.Is(why, errElected))
			})
		}
	}
}

// replaceOne gives l a new lease, unless it turns out meanwhile that the renewal of the old one counts. It does not touch a key that
// has changed since, and gives it no shorter one than it has: that may be of an Extend whose answer is on its way.
func (x *renewal) replaceOne(ctx context.Context, l holdfast.Lease, kv *mvccpb.KeyValue, mayCount bool) error {
	id := clientv3.LeaseID(kv.Lease)
	has, asked := x.answers[id]
	if !asked && id != clientv3.NoLease {
		if has = x.renewers.renew(ctx, []clientv3.LeaseID{id})[0]; has.err != nil {
			return has.err
		}
	}
	fresh, err := x.grant(ctx, max(seconds(l.TTL), has.ttl))
	if mayCount && x.counts(l, id) {
		if err == nil {
			x.recycle(fresh)
		}
		return nil
	}
	if err != nil {
		return err
	}
	return x.replaceLease(ctx, l, fresh, clientv3.Compare(clientv3.ModRevision(namesOf(l).own), "=", kv.ModRevision))
}
