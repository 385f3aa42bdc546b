package faultproxy

import (
	"bufio"
	"context"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// Gateway is a proxy like those of hosted Redis: it speaks RESP2 itself, and keeps its clients' connections open when
// the server behind it fails or is replaced. Only a subscription ends with its server. A Gateway does not repeat
// AUTH or SELECT on a new server. It is safe for concurrent use.
type Gateway struct {
	listener net.Listener
	backend  atomic.Pointer[string]
}

// NewGateway starts a gateway to the server at backend, on a free port of 127.0.0.1, and closes it when the test ends.
func NewGateway(t testing.TB, backend string) *Gateway {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatalf("starting the gateway: %v", err)
	}
	g := &Gateway{listener: listener}
	g.SetBackend(backend)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { // ends with the listener
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { g.serve(ctx, client) }) // ends with ctx at the latest
		}
	})
	t.Cleanup(func() {
		_ = listener.Close()
		cancel()
		wg.Wait()
	})
	return g
}

// Addr is where clients connect to.
func (g *Gateway) Addr() string { return g.listener.Addr().String() }

// SetBackend sends all further commands to another server, also those on existing connections.
func (g *Gateway) SetBackend(addr string) { g.backend.Store(&addr) }

func (g *Gateway) serve(ctx context.Context, client net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = client.Close() })
	in := bufio.NewReader(client)
	var server upstream
	for {
		args, request, err := readRequest(in)
		if err != nil || len(args) == 0 {
			return
		}
		var reply []byte
		switch strings.ToUpper(args[0]) {
		case "HELLO":
			reply = defaultReply(args[0])
		case "SUBSCRIBE":
			if server.send(ctx, *g.backend.Load(), request) == nil {
				server.splice(client, in)
			}
			return
		default:
			reply = server.roundTrip(ctx, *g.backend.Load(), request)
		}
		if _, err := client.Write(reply); err != nil {
			return
		}
	}
}

// upstream is a Gateway's connection to the server, for one client.
type upstream struct {
	addr string // "": there is no usable connection
	conn net.Conn
	in   *bufio.Reader
}

// send writes a request to the server at addr. A connection that it makes is closed when ctx is canceled.
func (u *upstream) send(ctx context.Context, addr string, request []byte) error {
	if u.addr != addr {
		conn, err := loopback{}.Dial(ctx, "tcp", addr)
		if err != nil {
			return err
		}
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		*u = upstream{addr, conn, bufio.NewReader(conn)}
	}
	_, err := u.conn.Write(request)
	return err
}

func (u *upstream) roundTrip(ctx context.Context, addr string, request []byte) (reply []byte) {
	err := u.send(ctx, addr, request)
	if err == nil {
		_, reply, err = readFrame(u.in)
	}
	if err != nil {
		u.addr = ""
		return ErrorReply("ERR upstream failure")
	}
	return reply
}

// splice copies in both directions until either side closes.
func (u *upstream) splice(client net.Conn, requests io.Reader) {
	var wg sync.WaitGroup
	wg.Go(func() { // ends with the client's connection
		_, _ = io.Copy(u.conn, requests)
		_ = u.conn.Close()
	})
	_, _ = io.Copy(client, u.in)
	_ = client.Close()
	wg.Wait()
}
