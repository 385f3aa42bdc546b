package etcd

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/internal/storetest"
)

// A member passes renewals on to the leader one after the other, for each stream that a client has. Many
// locks are renewed all the same where the leader is far away.
func TestManyFarFromTheLeader(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	const locks, ttl = 200, 12 * time.Second
	var proxies []*faultproxy.Stream
	x := startBehind(t, 3, func(peer string) string {
		p := faultproxy.NewStream(t, peer)
		proxies = append(proxies, p)
		return p.Addr()
	})
	follower := x.members[(x.leader()+1)%len(x.members)]
	l := x.locker(x.client(at(follower.host)), holdfast.WithTTL(ttl))
	all := make([]*holdfast.Lock, locks)
	var wg sync.WaitGroup
	for i := range all {
		wg.Go(func() { // ends with its lock
			k, err := l.Acquire(t.Context(), fmt.Sprint("far", i), holdfast.WithWait(patience))
			assert.NoError(t, err)
			all[i] = k
			context.AfterFunc(t.Context(), func() { _ = k.Release() })
		})
	}
	wg.Wait()
	for _, p := range proxies {
		p.Jitter(100 * time.Millisecond)
	}
	storetest.AwaitRenewal(t, time.Now().Add(2*ttl), all...)
}

func TestSuddenlySlow(t *testing.T) {
	redistest.Long(t)
	t.Parallel()
	x := start(t, 1)
	storetest.SuddenlySlow(t, x.members[0].host, func(servers []string, ttl holdfast.Option) *holdfast.Locker {
		return x.locker(x.client(at(servers...)), ttl)
	})
}
