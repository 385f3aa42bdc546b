package holdfasttest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// This file runs TestStore on servers to which other applications have many connections.

// crowdedServer is a server with idle connections, which return after a restart.
type crowdedServer struct {
	server
	t     *testing.T
	conns int
}

func (s crowdedServer) Restart() {
	s.server.Restart()
	s.openConns()
}

func (s crowdedServer) openConns() {
	o := s.Admin().Options()
	for range s.conns {
		conn, err := o.Dialer(s.t.Context(), o.Network, o.Addr)
		require.NoError(s.t, err)
		s.t.Cleanup(func() { _ = conn.Close() })
	}
}

// withCrowd gives the server of each node conns idle connections until the end of the test.
func withCrowd(t *testing.T, nodes []node, conns int) (crowded []node) {
	for _, n := range nodes {
		s := crowdedServer{n.server, t, conns}
		s.openConns()
		crowded = append(crowded, node{s, n.proxy})
	}
	return crowded
}

// As many Lockers as this server has connections would be too many for the default grace period.
func TestRedisBesideACrowd(t *testing.T) {
	redistest.Long(t)
	if !redistest.Alone(t) { // TestStore must have all Lockers of its process.
		return
	}
	nodes := withCrowd(t, realNodes(t, 1)(t), 700)
	holdfasttest.TestStore(t, foundation(func(*testing.T) []node { return nodes }))
}

// A Locker on a majority asks for the number of connections only after 10 s of use. So each Locker is used for longer
// before a check gets it, in virtual time. The leases are so long that those of the other Lockers outlast that.
func TestRedlockBesideACrowd(t *testing.T) {
	redistest.Long(t)
	nodes := perCheck(func(t *testing.T) []node { return withCrowd(t, nodesInMemory(t), 100) })
	f := virtualMajority(nodes, 30*time.Second)
	newLocker := f.New
	f.New = func(t *testing.T, opts ...holdfast.Option) *holdfast.Locker {
		l := newLocker(t, opts...)
		for range 12 {
			_, err := l.Inspect(t.Context(), "unused")
			require.NoError(t, err)
			time.Sleep(time.Second)
		}
		return l
	}
	holdfasttest.TestStore(t, f)
}
