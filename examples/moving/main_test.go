package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/url"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/redlock"
	"github.com/holdfast-go/holdfast/store/etcd"
)

func TestMain(m *testing.M) {
	redistest.RunChild(map[string]func(){"replica": workUntilKilled})
	m.Run()
}

func TestRun(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // for the goroutines of go-redis
		network := faultproxy.NewMemory()
		var clients []redis.UniversalClient
		for i := range 6 {
			addr := fmt.Sprint("127.0.0.1:", i+1)
			memredis.Miniredis(t, network, addr)
			clients = append(clients, memredis.Client(t, network, addr))
		}
		require.NoError(t, run(t.Output(), clients))
	})
}

// The ledger notices a move in one rolling update.
func TestMoveNeedsBothStores(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var from, to holdfasttest.Server
		s := &shop{
			out:     io.Discard,
			openOld: func() (*holdfast.Locker, error) { return from.Locker(), nil },
			openNew: func() (*holdfast.Locker, error) { return to.Locker(), nil },
		}
		err := s.move(t.Context(), oldStore, newStore)
		for _, fault := range []string{"shipped twice", "ran 2 times", "two replicas led"} {
			require.ErrorContains(t, err, fault)
		}
	})
}

// startStore starts real servers, and returns their kind and addresses, separated by spaces.
func startStore(t *testing.T, kind string) string {
	redistest.Long(t)
	switch kind {
	case "redis":
		return "redis " + redistest.Start(t).Addr()
	case "majority":
		servers := redistest.StartN(t, 3)
		return fmt.Sprintln(kind, servers[0].Addr(), servers[1].Addr(), servers[2].Addr())
	}
	cfg := embed.NewConfig()
	cfg.Dir, cfg.LogLevel, cfg.UnsafeNoFsync = t.TempDir(), "fatal", true
	cfg.TickMs, cfg.ElectionMs = 10, 100
	local := []url.URL{{Scheme: "http", Host: "127.0.0.1:0"}}
	cfg.ListenPeerUrls, cfg.ListenClientUrls = local, local
	server, err := embed.StartEtcd(cfg)
	require.NoError(t, err)
	t.Cleanup(server.Close)
	<-server.Server.ReadyNotify()
	return "etcd " + server.Clients[0].Addr().String()
}

// connect returns a Locker on a result of startStore. Its clients are closed when ctx is canceled.
func connect(ctx context.Context, store string) (*holdfast.Locker, error) {
	words := strings.Fields(store)
	kind, addrs := words[0], words[1:]
	if kind == "etcd" {
		client, err := clientv3.New(clientv3.Config{Endpoints: addrs})
		if err != nil {
			return nil, err
		}
		context.AfterFunc(ctx, func() { _ = client.Close() })
		return etcd.New(client)
	}
	var clients []redis.UniversalClient
	for _, addr := range addrs {
		client := redis.NewClient(&redis.Options{Addr: addr})
		context.AfterFunc(ctx, func() { _ = client.Close() })
		clients = append(clients, client)
	}
	if kind == "redis" {
		return holdfast.New(clients[0], holdfast.WithGrace(0))
	}
	return redlock.New(clients, redlock.WithDurableInstances(), redlock.WithNodeTimeout(5*time.Second))
}

func shopOn(ctx context.Context, from, to string) *shop {
	return &shop{
		out:     io.Discard,
		openOld: func() (*holdfast.Locker, error) { return connect(ctx, from) },
		openNew: func() (*holdfast.Locker, error) { return connect(ctx, to) },
	}
}

// workUntilKilled is a replica on both stores that leads, runs a job and holds the first order.
func workUntilKilled() {
	ctx := context.Background()
	b, err := shopOn(ctx, os.Getenv("FROM"), os.Getenv("TO")).open(bothStores)
	if err != nil {
		log.Fatal(err)
	}
	ttl := holdfast.WithTTL(2 * time.Second)
	work := func(context.Context) error {
		fmt.Println("working")
		time.Sleep(time.Hour)
		return nil
	}
	log.Fatal(b.Lead(ctx, "outbox", func(ctx context.Context) error {
		ship := func(ctx context.Context) error { return b.Do(ctx, "order:0", work, ttl) }
		return b.Do(ctx, "report", ship, ttl, holdfast.OnSchedule(onceAt(time.Now())), holdfast.WithWait(time.Minute))
	}, ttl))
}

func TestMoveOnRealServers(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"redis", "majority", "etcd"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			from, to := startStore(t, "redis"), startStore(t, kind)
			replica := redistest.Child(t, "replica", "FROM="+from, "TO="+to)
			require.Equal(t, "working", replica.ReadLine(time.Minute))
			replica.Kill()

			// The others take over from it on both stores, and go back, all the way forward, and back again.
			require.NoError(t, shopOn(ctx, from, to).move(ctx, bothStores, oldStore, bothStores, newStore, bothStores, oldStore))
		})
	}
}
