package machines

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// network is how clients reach the servers of one scene.
type network struct {
	t        *testing.T
	tls      *tls.Config // for both ends; nil: plain
	vanished sync.Map    // addresses at which nothing is refused and nothing answered
}

func newNetwork(t *testing.T, secure bool) *network {
	n := &network{t: t}
	if !secure {
		return n
	}
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: []string{"redis.test"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	certificate, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	n.tls = &tls.Config{
		ServerName: "redis.test", RootCAs: x509.NewCertPool(),
		Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}},
	}
	n.tls.RootCAs.AddCert(certificate)
	return n
}

// faults are the ways in which a process is lost.
var faults = map[string]func(*network, *redistest.Server){
	"killed": func(_ *network, s *redistest.Server) { s.Kill() },
	"frozen": func(_ *network, s *redistest.Server) { s.Stop() }, // its machine still accepts connections
	"vanished": func(n *network, s *redistest.Server) {
		n.vanished.Store(s.Addr(), true)
		s.Stop()
	},
}

// dial is the Dialer of the clients.
func (n *network) dial(ctx context.Context, _, addr string) (net.Conn, error) {
	if _, gone := n.vanished.Load(addr); gone {
		select {
		case <-ctx.Done():
		case <-n.t.Context().Done():
		}
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil || n.tls == nil {
		return conn, err
	}
	return n.encrypt(conn)
}

// encrypt returns a TLS connection whose far end is joined to server. So any redis-server will do.
func (n *network) encrypt(server net.Conn) (net.Conn, error) {
	listener, err := tls.Listen("tcp", "127.0.0.1:0", n.tls)
	if err != nil {
		return nil, errors.Join(err, server.Close())
	}
	go func() { // ends when either side closes its connection
		defer func() { _ = server.Close() }()
		client, err := listener.Accept()
		if _ = listener.Close(); err != nil {
			return
		}
		go func() { // ends with the server's connection
			_, _ = io.Copy(client, server)
			_ = client.Close()
		}()
		_, _ = io.Copy(server, client)
	}()
	conn, err := tls.Dial("tcp", listener.Addr().String(), n.tls)
	if err != nil {
		return nil, errors.Join(err, listener.Close())
	}
	return conn, nil
}
