package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/alicebob/miniredis/v2"
	"github.com/alicebob/miniredis/v2/server"
	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/redlock"
)

// fleet is some independent Redis servers in this process.
type fleet struct {
	servers []*miniredis.Miniredis
	clients []redis.UniversalClient
}

// info is what the servers say of themselves, which miniredis leaves out: they play ones that have been up for a day.
const info = "redis_version:7.2.0\r\nredis_mode:standalone\r\nrun_id:%d\r\nuptime_in_seconds:86400\r\nrole:master\r\n" +
	"loading:0\r\nmaxmemory:0\r\nmaxmemory_policy:noeviction\r\n"

func startFleet(n int) (*fleet, error) {
	f := &fleet{}
	for range n {
		m, err := miniredis.Run()
		if err != nil {
			f.close()
			return nil, err
		}
		m.ClockTTL(true) // its keys expire as those of a real server do
		f.add(m, redis.NewClient(&redis.Options{Addr: m.Addr()}))
	}
	return f, nil
}

// add makes a server a member of the fleet, which reaches it through client.
func (f *fleet) add(m *miniredis.Miniredis, client *redis.Client) {
	id := len(f.servers)
	m.Server().SetPreHook(func(c *server.Peer, command string, _ ...string) (answered bool) {
		if !strings.EqualFold(command, "info") {
			return false
		}
		c.WriteBulk(fmt.Sprintf(info, id))
		return true
	})
	f.servers, f.clients = append(f.servers, m), append(f.clients, client)
}

func (f *fleet) locker(opts ...holdfast.Option) *holdfast.Locker {
	// The servers share the processor with their clients. On a busy machine a slow reply must not count as an outage.
	locker, err := redlock.New(f.clients, append(opts, redlock.WithNodeTimeout(5*time.Second))...)
	if err != nil {
		panic(err) // the options are constants
	}
	return locker
}

func (f *fleet) close() {
	for i, m := range f.servers {
		_ = f.clients[i].Close() // the server ends too
		m.Close()
	}
}
