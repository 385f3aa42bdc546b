package redistest

import (
	"math/rand/v2"
	"net"
	"strconv"
	"testing"
)

// Ports are taken from below those that kernels give to outgoing connections: a
// server that is killed and restarted would else find its port in use by some client
// now and then.
const firstPort, portCount = 20000, 12000

// FreePort returns a port that no test has, and nobody used a moment ago. It is given back at the end of t.
func FreePort(t testing.TB) int {
	t.Helper()
	for range 1000 {
		if port := firstPort + rand.IntN(portCount); reserve(t, port) {
			return port
		}
	}
	t.Fatal("redistest: no free port")
	return 0
}

// busOffset is how far above its own port a node of a Cluster listens for the other nodes. Before Redis 7.0, no
// setting changes that.
const busOffset = 10000

// freeNodePort is FreePort for a node of a Cluster. It also reserves the port of the node's bus.
func freeNodePort(t testing.TB) int {
	t.Helper()
	for range 1000 {
		if port := firstPort + rand.IntN(portCount-busOffset); reserve(t, port) && reserve(t, port+busOffset) {
			return port
		}
	}
	t.Fatal("redistest: no free pair of ports")
	return 0
}

// reserve holds the UDP port of the same number. That keeps the tests of other processes away too, also
// while the server is down.
func reserve(t testing.TB, port int) bool {
	addr := "127.0.0.1:" + strconv.Itoa(port)
	claim, err := net.ListenPacket("udp", addr)
	if err != nil {
		return false
	}
	t.Cleanup(func() { _ = claim.Close() })
	l, err := net.Listen("tcp", addr)
	return err == nil && l.Close() == nil
}
