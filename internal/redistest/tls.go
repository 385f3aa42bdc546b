package redistest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// WithTLS makes a server speak only TLS: to clients, to replicas and in a cluster. It skips the test if the server
// program was built without TLS.
func WithTLS(t testing.TB) Option {
	t.Helper()
	plain := Start(t)
	defer plain.Kill()
	if len(plain.Admin().ConfigGet(t.Context(), "tls-port").Val()) == 0 {
		t.Skip("the server has no TLS")
	}
	return func(c *config) { c.tls = true }
}

// TLSConfig returns a new configuration for a client of the server, or nil if that has no TLS.
func (s *Server) TLSConfig() *tls.Config {
	if !s.config.tls {
		return nil
	}
	certificate, _ := selfSigned() // the server would not have started after an error
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certificate)
	return &tls.Config{RootCAs: roots, ServerName: "127.0.0.1"}
}

// tlsDirectives writes the certificate into the server's folder, and returns the lines that use it.
func (s *Server) tlsDirectives(t testing.TB) string {
	t.Helper()
	file := filepath.Join(s.dir, "tls.pem")
	certificate, err := selfSigned()
	if err == nil {
		err = os.WriteFile(file, certificate, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprintf("port 0\ntls-port %d\ntls-cert-file %[2]s\ntls-key-file %[2]s\ntls-ca-cert-file %[2]s\n"+
		"tls-auth-clients no\ntls-replication yes\ntls-cluster yes\n", s.port, file)
}

// selfSigned returns the certificate of all servers of this process, followed by its key, as PEM.
var selfSigned = sync.OnceValues(func() ([]byte, error) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour),
		IsCA: true, BasicConstraintsValid: true,
	}
	template.Subject.CommonName = "redistest"
	certificate, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		return nil, err
	}
	key, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		return nil, err
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})
	return append(text, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...), nil
})
