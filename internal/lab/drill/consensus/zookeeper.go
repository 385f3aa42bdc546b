//go:build unix

package main

import (
	"errors"
	"fmt"
	"io"
	"log"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/lab/drill/internal/drill"
	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/zktest"
	"github.com/holdfast-go/holdfast/store/zookeeper"
)

const root = "/drill"

var onZooKeeper = drill.Foundation{
	Kind: drill.ZooKeeper, Title: "ZooKeeper", Start: startZooKeeper, Open: openZooKeeper, Left: leftInZooKeeper,
	Missing: zktest.Missing,
}

// zkMember is one server, as the drill wants it.
type zkMember struct {
	*zktest.Member
	t testing.TB
}

func startZooKeeper(t testing.TB, n int) (all []drill.Member) {
	for _, m := range zktest.Start(t, n) {
		all = append(all, zkMember{m, t})
	}
	return all
}

func (m zkMember) Leads() bool { return m.Mode() == "leader" }
func (m zkMember) Start()      { harness.Must(m.t, m.Member.Start()) }
func (m zkMember) Stop()       { harness.Must(m.t, m.Member.Stop()) }
func (m zkMember) Cont()       { harness.Must(m.t, m.Member.Cont()) }

func openZooKeeper(_ testing.TB, addrs []string, options ...holdfast.Option) (*holdfast.Locker, error) {
	return zookeeper.New(addrs, append(options, zookeeper.WithRoot(root), zookeeper.WithTick(zktest.Tick))...)
}

func leftInZooKeeper(addrs []string, part string) (left []string, err error) {
	c, _, err := zk.Connect(addrs, 10*time.Second, zk.WithLogger(log.New(io.Discard, "", 0)))
	if err != nil {
		return nil, err
	}
	defer c.Close()
	names, err := below(c, root)
	for _, name := range names {
		if err != nil || !strings.Contains(name, part) {
			continue
		}
		var places []string
		places, err = below(c, root+"/"+name)
		for _, place := range places {
			left = append(left, fmt.Sprint(name, "/", place))
		}
	}
	return left, err
}

// below returns the names below a node. One that has none is removed at some time by the servers.
func below(c *zk.Conn, path string) (names []string, err error) {
	if _, err = c.Sync(path); err != nil { // or a member that is behind would say that nothing is left
		return nil, err
	}
	names, _, err = c.Children(path)
	if errors.Is(err, zk.ErrNoNode) {
		err = nil
	}
	return names, err
}
