package faultproxy

import (
	"testing"

	"github.com/alicebob/miniredis/v2"
)

func TestGatewayKeepsItsConnections(t *testing.T) {
	old, next := miniredis.RunT(t), miniredis.RunT(t)
	g := NewGateway(t, old.Addr())
	r := dialOn(t, loopback{}, g.Addr())
	r.send("HELLO 3", "INCR n").gets("-ERR unknown command 'HELLO'", ":1")
	old.Close()
	r.send("INCR n").gets("-ERR upstream failure")
	g.SetBackend(next.Addr())
	r.send("INCRBY n 5").gets(":5")
}
