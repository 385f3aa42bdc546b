package etcd

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/queue"
)

// backend is the [queue.Backend] of a store.
type backend struct{ *etcdStore }

// Keys implements [queue.Backend].
func (b backend) Keys(ctx context.Context, prefix, cursor string) (locks []string, next string, err error) {
	keys, next, err := b.page(ctx, escape(prefix), cursor)
	for _, key := range keys {
		if name, ok := lockOf(key); ok {
			locks = append(locks, name)
		}
	}
	if next != "" && len(locks) > 0 { // skip the remaining entries of the last lock
		last := namesOf(holdfast.Lease{Key: locks[len(locks)-1]})
		next = max(next, clientv3.GetPrefixRangeEnd(last.lock))
	}
	return slices.Compact(locks), next, b.classify(err)
}

// Read implements [queue.Backend].
func (b backend) Read(ctx context.Context, keys []string, detail queue.Detail) ([]queue.Queue, error) {
	size := int64(wholeQueue)
	if detail == queue.WithHolders { // mostly there is one
		size = 1
	}
	views, err := b.readHeads(ctx, keys, size)
	if err != nil {
		return nil, b.classify(err)
	}
	queues := make([]queue.Queue, len(keys))
	var holders []leasedEntry
	for i, v := range views {
		queues[i] = v.Queue
		for at := range v.Holders() {
			holders = append(holders, leasedEntry{&v.Queue[at], clientv3.LeaseID(v.kvs[at].Lease)})
		}
	}
	if detail == queue.WithTTLs {
		err = b.readTTLs(ctx, holders)
	}
	return queues, b.classify(err)
}

// readHeads returns the first size entries of each lock, or more if it has more holders.
func (b backend) readHeads(ctx context.Context, keys []string, size int64) (views []view, err error) {
	ops := make([]clientv3.Op, len(keys))
	for i, key := range keys {
		ops[i] = namesOf(holdfast.Lease{Key: key}).head(size)
	}
	err = sendInParts(ops, func(part []clientv3.Op) error {
		resp, err := b.read(ctx, 0, part...)
		if err != nil {
			return err
		}
		for _, r := range resp.Responses {
			views = append(views, headOf(r.GetResponseRange()))
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, v := range views {
		if v.partial {
			return b.readHeads(ctx, keys, max(8*size, headFor(v.Queue[0].Kind)))
		}
	}
	return views, nil
}

// leasedEntry is an entry, and the lease of its key.
type leasedEntry struct {
	*queue.Entry
	lease clientv3.LeaseID
}

// readTTLs sets the TTL of each entry. etcd has no request for several leases.
func (b backend) readTTLs(ctx context.Context, entries []leasedEntry) error {
	for batch := range slices.Chunk(entries, maxConcurrent) {
		errs := make([]error, len(batch))
		var wg sync.WaitGroup
		for i, e := range batch {
			wg.Go(func() { e.TTL, errs[i] = b.timeToLive(ctx, e.lease) }) // ends with ctx, at the latest
		}
		wg.Wait()
		if err := cmp.Or(errs...); err != nil {
			return err
		}
	}
	return nil
}

// timeToLive returns what is left of a lease, rounded up to seconds, or -1 for none.
func (b backend) timeToLive(ctx context.Context, id clientv3.LeaseID) (time.Duration, error) {
	if id == clientv3.NoLease {
		return -1, nil
	}
	resp, err := b.retry(ctx, func(ctx context.Context) (*clientv3.LeaseTimeToLiveResponse, error) {
		return b.client.TimeToLive(ctx, id)
	})
	if err != nil {
		return 0, err
	}
	return time.Duration(max(1, min(resp.TTL+1, resp.GrantedTTL))) * time.Second, nil
}

// Rewrite implements [queue.Backend].
func (b backend) Rewrite(ctx context.Context, e queue.Entry) (bool, error) {
	put := clientv3.OpPut(e.Name, e.Text(), clientv3.WithIgnoreLease())
	resp, err := b.retry(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return b.client.Txn(ctx).If(unchanged(e)).Then(put).Commit()
	})
	return err == nil && resp.Succeeded, b.classify(err)
}
