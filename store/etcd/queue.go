package etcd

import (
	"context"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast/store/queue"
)

// view is all keys of a lock at one revision.
type view struct {
	queue.Queue
	kvs      []*mvccpb.KeyValue
	revision int64
}

// all is the operation that finds the keys of the lock, in order.
func (n names) all() clientv3.Op {
	return clientv3.OpGet(n.lock, clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
}

// viewOf reads the answer to a transaction whose last operation is all.
func viewOf(resp *clientv3.TxnResponse, err error) (view, error) {
	if err != nil {
		return view{}, err
	}
	v := view{kvs: resp.Responses[len(resp.Responses)-1].GetResponseRange().GetKvs(), revision: resp.Header.Revision}
	for _, kv := range v.kvs {
		v.Queue = append(v.Queue, entryOf(kv))
	}
	return v, nil
}

func entryOf(kv *mvccpb.KeyValue) queue.Entry {
	e := queue.Parse(string(kv.Value), kv.CreateRevision)
	e.Name, e.Version = string(kv.Key), kv.ModRevision
	_, e.Owner, _ = strings.Cut(e.Name, separator)
	e.Kept = !inUse(kv)
	return e
}

// unchanged is the condition that the key of e is as it was read.
func unchanged(e queue.Entry) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(e.Name), "=", e.Version)
}

// commit does ops, which create no key, if the conditions are true. It returns the queue after that.
func (s *etcdStore) commit(ctx context.Context, n names, conditions []clientv3.Cmp, ops ...clientv3.Op) (view, error) {
	ops = append(ops, n.all())
	return viewOf(retry(ctx, s, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.client.Txn(ctx).If(conditions...).Then(ops...).Else(n.all()).Commit()
	}))
}

// apply writes changes of package queue, all or none.
func (s *etcdStore) apply(ctx context.Context, n names, changes []queue.Entry) (view, error) {
	conditions, ops := make([]clientv3.Cmp, len(changes)), make([]clientv3.Op, len(changes))
	for i, e := range changes {
		conditions[i], ops[i] = unchanged(e), clientv3.OpPut(e.Name, e.Text(), clientv3.WithIgnoreLease())
		if e.Opaque {
			ops[i] = clientv3.OpDelete(e.Name)
		}
	}
	return s.commit(ctx, n, conditions, ops...)
}
