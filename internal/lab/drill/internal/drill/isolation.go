//go:build unix

package drill

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// This file has a split that drops packets and closes no connection, so that the primary can be seen to be isolated. It needs
// Redis 7.0, and a system on which all of 127.0.0.0/8 is loopback, such as Linux.

// isolationFaults come with the timeouts that the manual advises. Their TTL is longer than those, or a Cluster would keep the
// holders apart by itself.
var isolationFaults = []fault{
	{name: "isolated", text: "primary and holder are cut off from all others, and no connection is closed", kinds: []Kind{sentinel, cluster},
		own: true, proxied: true, long: true, full: true, isolates: true, slow: 5, do: (*batch).isolate},
	{name: "control-isolated", text: "no grace, primary and holder are cut off, and no connection is closed", kinds: []Kind{sentinel, cluster},
		own: true, proxied: true, long: true, full: true, isolates: true, slow: 5, do: (*batch).isolate, control: graceless, shows: believed},
}

const (
	// primaryHost is where the primary's own connections come from.
	primaryHost = "127.0.0.2"

	// firstMemberTag puts a key on the first member of a Cluster.
	firstMemberTag = "{b}"

	busOffset = 10000 // of the port on which the members of a Cluster talk to each other
)

// fromAllOfLoopback lets a server, which listens only on 127.0.0.1, accept the other loopback addresses of the relays.
var fromAllOfLoopback = redistest.WithConfig("protected-mode", "no")

// border is between the primary and all other servers. While it is closed, what they send to each other waits.
type border struct {
	t      testing.TB
	closed sync.RWMutex // It is locked while the border is closed.
	dials  atomic.Int32
}

// relayTo returns the port of a relay to a port. If that is the primary's, all connections cross the border; otherwise only
// those from the primary do.
func (b *border) relayTo(port int, ofPrimary bool) int {
	listener, err := new(net.ListenConfig).Listen(b.t.Context(), "tcp", "127.0.0.1:0")
	harness.Must(b.t, err)
	context.AfterFunc(b.t.Context(), func() { _ = listener.Close() })
	go func() { // ends with the listener
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			crosses := ofPrimary || strings.HasPrefix(client.RemoteAddr().String(), primaryHost+":")
			go b.relay(client, port, crosses) // ends with either of its connections
		}
	}()
	return listener.Addr().(*net.TCPAddr).Port
}

func (b *border) relay(client net.Conn, port int, crosses bool) {
	pass := func() {
		if crosses {
			b.closed.RLock()
			defer b.closed.RUnlock()
		}
	}
	pass()
	// Each connection comes from another address, as those of Sentinels on separate machines do.
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 1, byte(1+b.dials.Add(1)%250))}}
	server, err := dialer.DialContext(b.t.Context(), "tcp", loopback(port))
	if err != nil {
		_ = client.Close()
		return
	}
	carry := func(to, from net.Conn) {
		_, _ = io.Copy(waitingWriter{to, pass}, from) // Either error ends the connection.
		pass()
		_ = to.Close()
	}
	go carry(client, server) // ends with server
	carry(server, client)
}

// waitingWriter calls wait before each write.
type waitingWriter struct {
	to   io.Writer
	wait func()
}

func (w waitingWriter) Write(p []byte) (int, error) {
	w.wait()
	return w.to.Write(p)
}

func loopback(port int) string { return fmt.Sprint("127.0.0.1:", port) }

// startIsolatable starts servers of which the first can be cut off from the others. Data has its relay's address.
func startIsolatable(t testing.TB, k Kind) *servers {
	s := &servers{border: &border{t: t}}
	if k == cluster {
		s.startCluster(t)
	} else {
		s.startSentinels(t)
	}
	for _, server := range s.data[1:] {
		s.Data = append(s.Data, server.Addr())
	}
	return s
}

func command(t testing.TB, s *redistest.Server, args ...any) {
	harness.Must(t, s.Admin().Do(t.Context(), args...).Err())
}

// awaitText waits until a server's reply to a command has all parts.
func awaitText(t testing.TB, s *redistest.Server, args []any, parts ...string) {
	for _, part := range parts {
		redistest.Eventually(t, syncLimit, fmt.Sprint(args, " has ", part), func() bool {
			return strings.Contains(fmt.Sprint(s.Admin().Do(t.Context(), args...).Val()), part)
		})
	}
}

func (s *servers) startSentinels(t testing.TB) {
	set := redistest.StartSentinel(t, fromAllOfLoopback)
	front := s.border.relayTo(set.Primary.Port(), true)
	s.set, s.data, s.Data = set, []*redistest.Server{set.Primary, set.Replica}, []string{loopback(front)}
	s.Sentinels, s.Master = set.SentinelAddrs(), set.MasterName
	for _, sentinel := range set.Sentinels {
		command(t, sentinel, "sentinel", "remove", s.Master)
	}
	command(t, set.Replica, "config", "set", "replica-announce-ip", "127.0.0.1")
	command(t, set.Replica, "replicaof", "127.0.0.1", front)
	awaitText(t, set.Replica, []any{"info"}, "master_link_status:up")
	for _, sentinel := range set.Sentinels {
		command(t, sentinel, "sentinel", "monitor", s.Master, "127.0.0.1", front, 2)
		command(t, sentinel, "sentinel", "set", s.Master, "down-after-milliseconds", 5000, "failover-timeout", 10000)
	}
	for _, sentinel := range set.Sentinels {
		awaitText(t, sentinel, []any{"info"}, "slaves=1,sentinels=3")
	}
	// The new primary needs a replica of its own, or it would refuse all locks with WithReplicas until the end.
	set.Replica.StartReplica()
}

func (s *servers) startCluster(t testing.TB) {
	set := redistest.StartCluster(t, 3, fromAllOfLoopback)
	primary, replica := set.Nodes[0], set.AddReplica(0)
	s.data = append(set.Nodes[:3:3], replica)
	front := s.border.relayTo(primary.Port(), true)
	s.Data = []string{loopback(front)}
	command(t, primary, "config", "set", "bind-source-addr", primaryHost, "cluster-announce-port", front)

	// The members reconnect when they hear of another's new port.
	var buses []string
	for _, member := range s.data {
		bus := s.border.relayTo(member.Port()+busOffset, member == primary)
		command(t, member, "config", "set", "cluster-announce-bus-port", bus)
		buses = append(buses, fmt.Sprintf("@%d ", bus))
	}
	for _, member := range s.data {
		awaitText(t, member, []any{"cluster", "nodes"}, append(buses, "slave")...)
	}
	awaitText(t, replica, []any{"info"}, fmt.Sprint("master_port:", front), "master_link_status:up")
}

// isolate cuts the primary and the holder off until the rival has all locks on the new primary.
func (b *batch) isolate() {
	time.Sleep(defaultGrace) // The replica confirms the locks.
	b.begin()
	b.Servers.border.closed.Lock()
	defer b.Servers.border.closed.Unlock()
	for _, proxy := range b.holder.proxies[1:] {
		proxy.Hang()
		defer proxy.Heal()
	}
	await(takeLimit, b.hasAll("rival"))
	if !b.hasAll("rival")() {
		b.t.Fatal("the rival has not got all locks on the other side of the split")
	}
	time.Sleep(b.Pace)
}
