package etcd

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
)

// read asks for keys, all at one revision. If that need not be the latest one, but seen or later,
// any member can tell, also one that hears nothing from the leader; 0: it must be the latest.
func (s *etcdStore) read(ctx context.Context, seen int64, ops ...clientv3.Op) (*clientv3.TxnResponse, error) {
	if seen > 0 {
		local := slices.Clone(ops)
		for i := range local {
			clientv3.WithSerializable()(&local[i])
		}
		if resp, err := s.read(ctx, 0, local...); err != nil || resp.Header.Revision >= seen {
			return resp, err
		}
	}
	resp, err := s.retry(ctx, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.client.Txn(ctx).Then(ops...).Commit()
	})
	if err == nil {
		s.noteTerm(resp.Header.RaftTerm)
	}
	return resp, err
}

// opsPerPart is how many operations sendInParts tries at first. Servers allow 128 by default (--max-txn-ops).
const opsPerPart = 64

// sendInParts sends independent operations in order, in transactions that are as large as the server allows.
func sendInParts(ops []clientv3.Op, send func(part []clientv3.Op) error) error {
	for size := opsPerPart; len(ops) > 0; {
		size = min(size, len(ops))
		err := send(ops[:size])
		switch {
		case err == nil:
			ops = ops[size:]
		case errors.Is(err, rpctypes.ErrTooManyOps) && size > 1:
			size /= 2
		default:
			return err
		}
	}
	return nil
}

// listPage is how many keys a page has.
const listPage = 1000

// page returns keys with a prefix, from cursor on. next is "" if there are no more.
func (s *etcdStore) page(ctx context.Context, prefix, cursor string) (keys []string, next string, err error) {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(prefix))
	resp, err := s.read(ctx, 0, clientv3.OpGet(cmp.Or(cursor, prefix, "\x00"), end, clientv3.WithKeysOnly(), clientv3.WithLimit(listPage)))
	if err != nil {
		return nil, "", err
	}
	found := resp.Responses[0].GetResponseRange()
	for _, kv := range found.GetKvs() {
		keys = append(keys, string(kv.Key))
	}
	if found.GetMore() {
		next = keys[len(keys)-1] + "\x00"
	}
	return keys, next, nil
}

// put commits a transaction that puts the key of l, and counts those without an answer.
func (s *etcdStore) put(l holdfast.Lease, txn clientv3.Txn) (*clientv3.TxnResponse, error) {
	s.leases.change(l, func(c *ownerState) { c.unanswered++ })
	resp, err := txn.Commit()
	if err == nil {
		s.noteTerm(resp.Header.RaftTerm)
	}
	if err == nil || isRefused(s.classify(err)) {
		s.leases.change(l, func(c *ownerState) { c.unanswered-- })
	}
	return resp, err
}

// firstKey returns the first key that operation i has found, nil if there is none.
func firstKey(resp *clientv3.TxnResponse, i int) *mvccpb.KeyValue {
	if kvs := resp.Responses[i].GetResponseRange().GetKvs(); len(kvs) > 0 {
		return kvs[0]
	}
	return nil
}

// noteTerm notes the term that an answer has named.
func (s *etcdStore) noteTerm(term uint64) {
	for known := s.term.Load(); known < term && !s.term.CompareAndSwap(known, term); known = s.term.Load() {
	}
}
