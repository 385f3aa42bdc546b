//go:build unix

package main

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/drill/internal/drill"
	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/store/etcd"
)

const startLimit = time.Minute

var onEtcd = drill.Foundation{
	Kind: drill.Etcd, Title: "etcd", Start: startEtcd, Open: openEtcd, Left: leftInEtcd,
	Missing:  func() error { return nil },
	Children: map[string]func(){"etcd": serveEtcd},
}

// etcdMember is a child process, which can be killed and stopped.
type etcdMember struct {
	*redistest.Process
	t    testing.TB
	env  []string
	host string
}

func startEtcd(t testing.TB, n int) (all []drill.Member) {
	var peers []string
	for i := range n {
		peer := fmt.Sprint("127.0.0.1:", redistest.FreePort(t))
		host := fmt.Sprint("127.0.0.1:", redistest.FreePort(t))
		all = append(all, &etcdMember{t: t, host: host, env: []string{fmt.Sprint("NAME=m", i), "DIR=" + t.TempDir(), "PEER=" + peer, "CLIENT=" + host}})
		peers = append(peers, fmt.Sprintf("m%d=http://%s", i, peer))
	}
	for _, m := range all {
		m := m.(*etcdMember)
		m.env = append(m.env, "CLUSTER="+strings.Join(peers, ","))
		m.Start()
	}
	for _, m := range all {
		m.(*etcdMember).ReadLine(startLimit) // it knows a leader
	}
	return all
}

func (m *etcdMember) Addr() string { return m.host }
func (m *etcdMember) Start()       { m.Process = redistest.Child(m.t, "etcd", m.env...) }

func (m *etcdMember) Leads() bool {
	c, err := dialEtcd([]string{m.host})
	if err != nil {
		return false
	}
	defer func() { _ = c.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	s, err := c.Status(ctx, m.host)
	return err == nil && s.Leader == s.Header.MemberId
}

// serveEtcd is the main function of a member. Its elections are short, so that leases may be.
func serveEtcd() {
	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir, cfg.InitialCluster = os.Getenv("NAME"), os.Getenv("DIR"), os.Getenv("CLUSTER")
	cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: os.Getenv("PEER")}}
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: os.Getenv("CLIENT")}}
	cfg.AdvertisePeerUrls, cfg.AdvertiseClientUrls = cfg.ListenPeerUrls, cfg.ListenClientUrls
	cfg.TickMs, cfg.ElectionMs, cfg.UnsafeNoFsync = 100, 1000, true // no machine loses its memory here
	cfg.LogLevel, cfg.LogOutputs = "error", []string{"stderr"}
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		panic(err)
	}
	<-e.Server.ReadyNotify()
	fmt.Println("ready")
	panic(<-e.Err()) // it is killed by its parent
}

func dialEtcd(addrs []string) (*clientv3.Client, error) {
	return clientv3.New(clientv3.Config{
		Endpoints: addrs, Logger: zap.NewNop(),
		DialTimeout: 2 * time.Second, DialKeepAliveTime: 10 * time.Second, DialKeepAliveTimeout: 2 * time.Second,
	})
}

func openEtcd(t testing.TB, addrs []string, options ...holdfast.Option) (*holdfast.Locker, error) {
	c, err := dialEtcd(addrs)
	harness.Must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	return etcd.New(c, options...)
}

func leftInEtcd(addrs []string, part string) (left []string, err error) {
	c, err := dialEtcd(addrs)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), startLimit)
	defer cancel()
	all, err := c.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	for _, kv := range all.Kvs {
		if strings.Contains(string(kv.Key), part) {
			left = append(left, string(kv.Key))
		}
	}
	return left, nil
}
