package etcd

import (
	"cmp"
	"context"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// listPage is how many keys one request of ListTicks reads.
const listPage = 1000

// LastTick returns the recorded tick, and the time of this machine: etcd tells none.
func (s *etcdStore) LastTick(ctx context.Context, key string) (last, now time.Time, err error) {
	now = time.Now()
	resp, err := s.read(ctx, 0, clientv3.OpGet(tickKey(key)))
	if err != nil {
		return last, now, s.classify(err, false)
	}
	return tickOf(firstKey(resp, 0)), now, nil
}

// UsesCallerClock implements [store.Clockless].
func (s *etcdStore) UsesCallerClock() {}

// RecordTick records tick with a lease of keep, unless it or a later one is recorded.
func (s *etcdStore) RecordTick(ctx context.Context, key string, tick time.Time, keep time.Duration) error {
	x, err := s.grant(ctx, seconds(keep))
	if err != nil {
		return s.classify(err, false)
	}
	key = tickKey(key)
	put := clientv3.OpPut(key, strconv.FormatInt(tick.UnixMilli(), 10), clientv3.WithLease(x.id))
	for old := (*mvccpb.KeyValue)(nil); ; {
		same := clientv3.Compare(clientv3.ModRevision(key), "=", old.GetModRevision())
		resp, err := retry(ctx, s, func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return s.client.Txn(ctx).If(same).Then(put).Else(clientv3.OpGet(key)).Commit()
		})
		if err != nil {
			return s.classify(err, false)
		}
		if resp.Succeeded || firstKey(resp, 0).GetLease() == int64(x.id) { // or an earlier try has done it
			s.revoke(clientv3.LeaseID(old.GetLease()))
			return nil
		}
		if old = firstKey(resp, 0); !tickOf(old).Before(tick) {
			s.revoke(x.id)
			return nil
		}
	}
}

// ForgetTick implements [store.TickForgetter].
func (s *etcdStore) ForgetTick(ctx context.Context, key string, from time.Time) error {
	key = tickKey(key)
	for old := (*mvccpb.KeyValue)(nil); ; {
		same := clientv3.Compare(clientv3.ModRevision(key), "=", old.GetModRevision())
		resp, err := retry(ctx, s, func(ctx context.Context) (*clientv3.TxnResponse, error) {
			return s.client.Txn(ctx).If(same).Then(clientv3.OpDelete(key)).Else(clientv3.OpGet(key)).Commit()
		})
		if err != nil {
			return s.classify(err, false)
		}
		if resp.Succeeded || firstKey(resp, 0) == nil { // or an earlier try has deleted it
			s.revoke(clientv3.LeaseID(old.GetLease()))
			return nil
		}
		old = firstKey(resp, 0)
		if tickOf(old).Before(from) {
			return nil
		}
	}
}

// ListTicks implements [store.TickLister]. It reads the names of all keys with the prefix.
func (s *etcdStore) ListTicks(ctx context.Context, prefix string) (keys []string, err error) {
	end := clientv3.WithRange(clientv3.GetPrefixRangeEnd(escape(prefix)))
	for from := cmp.Or(escape(prefix), "\x00"); ; {
		resp, err := s.read(ctx, 0, clientv3.OpGet(from, end, clientv3.WithKeysOnly(), clientv3.WithLimit(listPage)))
		if err != nil {
			return nil, s.classify(err, false)
		}
		page := resp.Responses[0].GetResponseRange()
		for _, kv := range page.GetKvs() {
			if name, ok := jobOf(string(kv.Key)); ok {
				keys = append(keys, name)
			}
			from = string(kv.Key) + "\x00"
		}
		if !page.GetMore() {
			return keys, nil
		}
	}
}

// tickOf returns the tick in a record, or the zero time if there is none.
func tickOf(kv *mvccpb.KeyValue) time.Time {
	ms, err := strconv.ParseInt(string(kv.GetValue()), 10, 64)
	if err != nil {
		return time.Time{}
	}
	return time.UnixMilli(ms)
}
