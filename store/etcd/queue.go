package etcd

import (
	"cmp"
	"context"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/store/queue"
)

// view is keys of a lock at one revision, in order: the head of the queue, and perhaps some from farther back. If the head has
// a waiter, the rules of package queue give the same results as for all keys.
type view struct {
	queue.Queue
	kvs      []*mvccpb.KeyValue
	revision int64
	omitted  int  // how many keys of the lock it lacks
	partial  bool // some of those may be holders
}

const (
	wholeQueue = 0  // as the size of a head
	usualHead  = 16 // where no limit tells how many can hold
)

// headFor returns how many keys to read at first, to find all holders and a waiter.
func headFor(kind holdfast.Kind) int64 { return int64(cmp.Or(kind.Limit, usualHead)) + 1 }

// head is the operation that finds the first keys of the lock, in order. The server sorts them all, but sends only these.
func (n names) head(size int64) clientv3.Op {
	return clientv3.OpGet(n.lock, clientv3.WithPrefix(), clientv3.WithLimit(size), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
}

// lastTwo is the operation that finds the last two keys up to a create revision, or of all for 0. The later one comes first.
func (n names) lastTwo(upTo int64) clientv3.Op {
	return clientv3.OpGet(n.lock, clientv3.WithPrefix(), clientv3.WithLimit(2), clientv3.WithMaxCreateRev(upTo),
		clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortDescend))
}

// viewOf reads the reply to a transaction whose last operation is head. The one before may be lastTwo, or get one key of the lock.
func viewOf(resp *clientv3.TxnResponse, err error) (view, error) {
	if err != nil {
		return view{}, err
	}
	last := len(resp.Responses) - 1
	v := headOf(resp.Responses[last].GetResponseRange())
	v.revision = resp.Header.Revision
	if last == 0 || v.omitted == 0 {
		return v, nil
	}
	for _, kv := range slices.Backward(resp.Responses[last-1].GetResponseRange().GetKvs()) {
		if v.Index(string(kv.Key)) < 0 {
			v.kvs, v.Queue = append(v.kvs, kv), append(v.Queue, entryOf(kv))
			v.omitted--
		}
	}
	return v, nil
}

// headOf reads the result of head.
func headOf(head *pb.RangeResponse) view {
	v := view{kvs: head.GetKvs()}
	for _, kv := range v.kvs {
		v.Queue = append(v.Queue, entryOf(kv))
	}
	if head.GetMore() {
		v.omitted = int(head.Count) - len(v.kvs)
		v.partial = !v.Queue[0].Exclusive() && v.Holders() == len(v.Queue)
	}
	return v
}

// ownAndHead are the operations for a view with the own key.
func (x *attempt) ownAndHead() []clientv3.Op {
	return []clientv3.Op{clientv3.OpGet(x.own), x.head(x.headSize)}
}

// decides reports whether v has enough keys to tell whether it is the owner's turn.
func (x *attempt) decides(v view) bool {
	i := v.Index(x.own)
	return !v.partial || (i >= 0 && v.Queue[i].Granted)
}

// widen returns the whole queue, in place of a view that does not decide. The rest of the attempt reads it whole, too.
func (x *attempt) widen(ctx context.Context, v view) (view, error) {
	x.headSize = wholeQueue
	return viewOf(x.read(ctx, v.revision, x.head(x.headSize)))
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

// commit does ops, which create no key, if the conditions are true. It returns the view that reads find after that.
func (s *etcdStore) commit(ctx context.Context, reads []clientv3.Op, conditions []clientv3.Cmp, ops ...clientv3.Op) (view, error) {
	ops = append(ops, reads...)
	return viewOf(s.retry(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.client.Txn(ctx).If(conditions...).Then(ops...).Else(reads...).Commit()
	}))
}

// apply writes changes of package queue, all or none.
func (s *etcdStore) apply(ctx context.Context, reads []clientv3.Op, changes []queue.Entry) (view, error) {
	conditions, ops := make([]clientv3.Cmp, len(changes)), make([]clientv3.Op, len(changes))
	for i, e := range changes {
		conditions[i], ops[i] = unchanged(e), clientv3.OpPut(e.Name, e.Text(), clientv3.WithIgnoreLease())
		if e.Opaque {
			ops[i] = clientv3.OpDelete(e.Name)
		}
	}
	return s.commit(ctx, reads, conditions, ops...)
}
