package etcd

import (
	"context"
	"errors"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/queue"
)

// A release that is retried, and finds its key gone, must know whether an earlier try has deleted it or a Break. So a Break leaves a
// mark. It has the lease of the key, and so lasts for as long as the holder can believe in its lock.

// Delete implements [queue.Backend]. It does not revoke the lease, which its process may use for another lock.
func (b backend) Delete(ctx context.Context, e queue.Entry) (bool, error) {
	resp, err := b.read(ctx, e.Version, clientv3.OpGet(e.Name))
	if err != nil {
		return false, b.classify(err)
	}
	lease := clientv3.LeaseID(firstKey(resp, 0).GetLease())
	if lease == clientv3.NoLease || e.Kept {
		return b.deleteUnchanged(ctx, e)
	}
	key, _ := lockOf(e.Name)
	mark := clientv3.OpPut(markOf(holdfast.Lease{Key: key, Owner: e.Owner}), "", clientv3.WithLease(lease))
	deleted, err := b.deleteUnchanged(ctx, e, mark)
	if code, _ := codeOf(err); code == codes.ResourceExhausted || code == codes.PermissionDenied {
		// The cluster is full, or the lease has a key that this user may not write. The operator needs the lock all the same.
		return b.deleteUnchanged(ctx, e)
	}
	return deleted, err
}

// deleteUnchanged deletes the key of e and does more, unless the key has changed.
func (b backend) deleteUnchanged(ctx context.Context, e queue.Entry, more ...clientv3.Op) (bool, error) {
	ops := append([]clientv3.Op{clientv3.OpDelete(e.Name)}, more...)
	var tries atomic.Int32
	resp, err := b.retry(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		tries.Add(1)
		return b.client.Txn(ctx).If(unchanged(e)).Then(ops...).Else(clientv3.OpGet(e.Name)).Commit()
	})
	if err != nil {
		return false, b.classify(err)
	}
	byAnotherTry := tries.Load() > 1 && firstKey(resp, 0) == nil
	return resp.Succeeded || byAnotherTry, nil
}

// wasBroken reports whether a Break has deleted the owner's key. revision is one at which the key was gone, or 0.
func (s *etcdStore) wasBroken(ctx context.Context, l holdfast.Lease, revision int64) (bool, error) {
	resp, err := s.read(ctx, revision, clientv3.OpGet(markOf(l)))
	if errors.Is(err, rpctypes.ErrPermissionDenied) { // The role covers only the entries of this lock.
		return false, nil
	}
	if err != nil || firstKey(resp, 0) == nil {
		return false, err
	}
	// A waiter that was removed joins again, and has seen its new key after the mark was put.
	c, _ := s.leases.of(l)
	return firstKey(resp, 0).ModRevision > c.seen, nil
}
