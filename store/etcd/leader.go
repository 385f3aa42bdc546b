package etcd

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/holdfast-go/holdfast"
)

// Leader tells of the first key of a lock, if that is an exclusive holder's.
func (s *etcdStore) Leader(ctx context.Context, key string) (holdfast.Leader, error) {
	n := namesOf(holdfast.Lease{Key: key})
	v, err := viewOf(s.read(ctx, 0, clientv3.OpGet(n.lock, clientv3.WithFirstCreate()...)))
	if len(v.Queue) == 0 || !v.Queue[0].Exclusive() || !inUse(v.kvs[0]) {
		return holdfast.Leader{}, s.classify(err)
	}
	e := v.Queue[0]
	return holdfast.Leader{Owner: e.Owner, Term: e.Token, Announcement: e.Announcement}, nil
}
