package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/redistest"
)

// BenchmarkHandshake reports how much processor time Redis needs for a TLS connection, by the key of its certificate,
// with a full handshake and with a resumed session.
func BenchmarkHandshake(b *testing.B) {
	for _, c := range []struct {
		name     string
		generate func() (crypto.Signer, error)
	}{
		{"ECDSA P-256", func() (crypto.Signer, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }},
		{"RSA 2048", func() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 2048) }},
		{"RSA 4096", func() (crypto.Signer, error) { return rsa.GenerateKey(rand.Reader, 4096) }},
	} {
		b.Run(c.name, func(b *testing.B) {
			key, err := c.generate()
			require.NoError(b, err)
			certificate, file := certify(b, key), filepath.Join(b.TempDir(), "tls.pem")
			require.NoError(b, os.WriteFile(file, certificate, 0o600))
			server := redistest.Start(b, redistest.WithTLS(b))
			require.NoError(b, server.Admin().Do(b.Context(), "config", "set", "tls-cert-file", file, "tls-key-file", file).Err())
			config := server.TLSConfig()
			config.RootCAs.AppendCertsFromPEM(certificate)

			b.Run("full", func(b *testing.B) { measureHandshakes(b, server, config.Clone()) })
			config.ClientSessionCache = tls.NewLRUClientSessionCache(0)
			b.Run("resumed", func(b *testing.B) { measureHandshakes(b, server, config.Clone()) })
		})
	}
}

// measureHandshakes opens one connection after the other. It fails unless all of them resume a session if config has
// a session cache, and none otherwise.
func measureHandshakes(b *testing.B, server *redistest.Server, config *tls.Config) {
	var resumed atomic.Bool
	config.VerifyConnection = func(state tls.ConnectionState) error {
		resumed.Store(state.DidResume)
		return nil
	}
	connect := func() {
		client := redis.NewClient(&redis.Options{Addr: server.Addr(), TLSConfig: config})
		require.NoError(b, client.Ping(b.Context()).Err())
		require.NoError(b, client.Close())
	}
	connect() // The first connection has no session to resume, so it is not measured.

	before := serverCPUTime(b, server)
	for b.Loop() {
		connect()
		require.Equal(b, config.ClientSessionCache != nil, resumed.Swap(false), "whether the session was resumed")
	}
	b.ReportMetric((serverCPUTime(b, server)-before).Seconds()*1000/float64(b.N), "redis-ms/op")
}

// certify returns a self-signed certificate for the loopback address, followed by its key, as PEM.
func certify(b *testing.B, key crypto.Signer) []byte {
	template := &x509.Certificate{IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotAfter: time.Now().Add(time.Hour)}
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(b, err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(b, err)
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})
	return append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})...)
}
