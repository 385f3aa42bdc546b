package browser

import (
	"context"
	"fmt"
	"io"
	"net/http/httptest"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/dashboard"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/etcd"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

// pair is a store with two members, which has no quorum without the second. The Locker knows only the first.
type pair struct {
	locker        *holdfast.Locker
	stop, restart func() // the second
}

func startEtcdPair(t *testing.T) pair {
	freeURL := func() []url.URL {
		return []url.URL{{Scheme: "http", Host: fmt.Sprint("127.0.0.1:", redistest.FreePort(t))}}
	}
	configs := []*embed.Config{embed.NewConfig(), embed.NewConfig()}
	for i, cfg := range configs {
		cfg.Name, cfg.Dir, cfg.UnsafeNoFsync = fmt.Sprint("m", i), t.TempDir(), true
		cfg.ListenPeerUrls, cfg.ListenClientUrls = freeURL(), freeURL()
		cfg.AdvertisePeerUrls, cfg.AdvertiseClientUrls = cfg.ListenPeerUrls, cfg.ListenClientUrls
		cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.NewNop())
	}
	stops := make([]func(), len(configs))
	start := func(i int) {
		configs[i].InitialCluster = fmt.Sprintf("m0=%v,m1=%v", &configs[0].ListenPeerUrls[0], &configs[1].ListenPeerUrls[0])
		member, err := embed.StartEtcd(configs[i])
		require.NoError(t, err)
		stops[i] = sync.OnceFunc(member.Close)
		t.Cleanup(stops[i])
	}
	start(0)
	start(1)

	client, err := clientv3.New(clientv3.Config{Endpoints: []string{configs[0].ListenClientUrls[0].Host}, Logger: zap.NewNop()})
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	locker, err := etcd.New(client, quiet)
	require.NoError(t, err)
	return pair{locker, stops[1], func() { start(1) }}
}

func startZooKeeperPair(t *testing.T) pair {
	members := zktest.Start(t, 2)
	locker, err := zookeeper.New(zktest.Addrs(members[:1]), zookeeper.WithTick(zktest.Tick), holdfast.WithTTL(20*time.Second), quiet)
	require.NoError(t, err)
	return pair{locker, members[1].Kill, func() { require.NoError(t, members[1].Start()) }}
}

func TestQuorumIsLostAndComesBack(t *testing.T) {
	for name, start := range map[string]func(*testing.T) pair{"etcd": startEtcdPair, "zookeeper": startZooKeeperPair} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, p := newTab(t), start(t)
			defer p.locker.Close()
			err := p.locker.Do(t.Context(), "export", func(context.Context) error { return io.EOF }, holdfast.EachTick(time.Minute), holdfast.WithWait(patience))
			require.ErrorIs(t, err, io.EOF)
			page := httptest.NewServer(dashboard.New(p.locker))
			defer page.Close()
			b.open(page.URL)
			b.await("h1", "1 failing job")

			showsADeadlock(t, b, p.locker)

			p.stop()
			b.await("h1", "The store cannot be read")
			b.await("#verdict", "Last read")
			b.awaitCount(".ok, #jobs", 0)
			b.saveScreenshots(name + "-lost-")

			p.restart()
			b.await("#jobs", "export")
			b.saveScreenshots(name + "-back-")
		})
	}
}

// showsADeadlock lets two flows wait for each other until the page shows their locks and the cycle.
func showsADeadlock(t *testing.T, b *tab, locker *holdfast.Locker) {
	var holding, flows sync.WaitGroup
	defer flows.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	keys := []string{"order:1", "stock:7"}
	holding.Add(len(keys))
	for i, key := range keys {
		flows.Go(func() {
			holds := sync.OnceFunc(holding.Done)
			defer holds()
			_ = locker.Do(ctx, key, func(ctx context.Context) error {
				holds()
				holding.Wait()
				return locker.Do(ctx, keys[1-i], context.Cause, holdfast.WithDeadlockAfter(holdfast.Unlimited))
			})
		})
	}
	b.await("h1", "1 deadlock")
	b.await("#locks", "stock:7")
}
