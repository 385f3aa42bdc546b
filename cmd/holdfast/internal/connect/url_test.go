package connect

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"math/big"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/input"
)

// A password is taken as it stands, but for what has a meaning in a URL.
func TestPasswords(t *testing.T) {
	for _, test := range []struct{ url, password string }{
		{`redis://u:a{^"|<[\ b>]}@host/1`, `a{^"|<[\ b>]}`},
		{`redis://u:a%25%2F%3F%23%40:b@host:6379`, `a%/?#@:b`},
		{`redis://u:a,password=b@host`, `a,password=b`},
		{`:a,password=b@host`, `a,password=b`},
		{`rediss://u:^@host`, `^`},
		{`unix://u:^%2F@/run/redis@1/socket?db=2`, `^/`},
		{`unix:///run/redis@/socket`, ``},
	} {
		parsed, err := ParseTarget(test.url, Access{})
		if err != nil {
			t.Errorf("%s: %v", test.url, err)
			continue
		}
		client, _ := parsed.Open(time.Second).(*redis.Client)
		if _, got := client.Options().CredentialsProvider(); got != test.password {
			t.Errorf("%s: password %q", test.url, got)
		}
		_ = client.Close() // it has sent nothing
	}
	for _, url := range []string{"redis://u:100%@host", "redis+cluster://u:a/b@host", "unix://u:%@/socket"} {
		if _, err := ParseTarget(url, Access{}); !errors.Is(err, errAt) {
			t.Errorf("%s: %v", url, err)
		}
	}
}

// A server that is known by its address is believed if its certificate is for the name in the URL.
func TestCertificateForName(t *testing.T) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	must(t, err)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), DNSNames: []string{"redis.example"}, NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	must(t, err)
	root, err := x509.ParseCertificate(der)
	must(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(root)

	own := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
	listener, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{own}})
	must(t, err)
	defer func() { _ = listener.Close() }()
	go func() { // ends with the listener
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go func() { // ends with the handshake
				_ = conn.(*tls.Conn).Handshake()
				_ = conn.Close()
			}()
		}
	}()

	for name, good := range map[string]bool{"redis.example:6379": true, "other.example:6379": false, "127.0.0.1:6379": false} {
		conn, err := dialTLS(&tls.Config{RootCAs: pool}, []string{"10.0.0.1:1", name})(t.Context(), "tcp", listener.Addr().String())
		if good != (err == nil) {
			t.Errorf("%s: %v", name, err)
		}
		if conn != nil {
			_ = conn.Close()
		}
	}
}

// Servers are named as other tools name them, and as env files leave it.
func TestURLsAsTyped(t *testing.T) {
	for typed, want := range map[string]string{
		"localhost:6379": "localhost:6379", "localhost": "localhost:6379", ":7000": "localhost:7000", "redis:7000/2": "redis:7000",
		"10.0.0.1": "10.0.0.1:6379", "[::1]:7000": "[::1]:7000", "user:pass@host:7000": "host:7000", "//host:7000": "host:7000",
		"REDIS://Host:7000/1": "Host:7000", "Rediss://host": "host:6379", "valkey://host": "host:6379", "VALKEYS://host:1": "host:1",
		"Redis+Sentinel://a:1,b:2/Shop": "a:1,b:2/Shop", "Redis+Cluster://a,b": "a:6379,b:6379",
		`"redis://host:7000"`: "host:7000", "'redis://host:7000/0'": "host:7000", " \"redis://host:7000\"\r\n": "host:7000", `"host:7000"`: "host:7000",
		"/run/redis.sock": "/run/redis.sock", "unix:/run/redis.sock": "/run/redis.sock", "UNIX:///run/Redis.sock": "/run/Redis.sock",
		"redis+socket:///run/redis.sock": "/run/redis.sock",
	} {
		got, err := ParseTarget(typed, Access{})
		if err != nil || got.Name != want {
			t.Errorf("%q: %q, %v; want %q", typed, got.Name, err, want)
		}
	}
	for typed, want := range map[string]error{
		"": errEmpty, " ": errEmpty, `""`: errEmpty, `"redis://host`: input.ErrQuote, `redis://host'`: input.ErrQuote, "http://host": errScheme, "redis:/host:1": errSlashes,
		"redis:host:6379": errSlashes, "redis//host": errSlashes, "host:port": errHosts, "a:1,b:2": errOneHost, "host 6379": errHosts, "host:70000": errHosts,
	} {
		if got, err := ParseTarget(typed, Access{}); err != want { //nolint:errorlint // these are wrapped nowhere
			t.Errorf("%q: %+v, %v; want %v", typed, got.Name, err, want)
		}
	}
}

func TestRefusedURLNamesItsCauseAndNoPassword(t *testing.T) {
	for typed, want := range map[string]string{
		"rediss://:sesame@host/0?ssl_cert_reqs=CERT_NONE":         "named ssl_cert_reqs: remove it",
		"rediss+cluster://a,b?ssl_ca_certs=/ca.pem":               "--cacert",
		"redis://host?dial_timeout=1s&password=sesame&ssl=True":   "named password",
		"redis://host?dial_timeout=sesame":                        "named dial_timeout",
		"redis+socket:///run/redis.sock?virtual_host=1":           "named virtual_host",
		"redis+sentinel://a/main?sentinel_password=open&sesame=1": "at position 2",
		"redis+sentinel://a/main?sentinel_password=open;sesame":   "%3B",
		"host:6380,password=sesame=,ssl=True,abortConnect=False":  "connection string",
		"host:6380,ssl=True,Password=open@sesame":                 "connection string",
		"host:6380,password=open/#sesame":                         "connection string",
		"host=a;password=sesame":                                  "connection string",
		"redis+cluster://host:6380,password=sesame":               "connection string",
		"sentinel://:sesame@a:26379;sentinel://:sesame@b:26379":   "for Sentinel",
		"redis-sentinel://sesame@a,b/0#main":                      "for Sentinel",
		"redis-cli --tls -u redis://default:sesame@host":          "give only the URL",
		"REDIS_URL=redis://:sesame@host":                          "give only the URL",
		"redis+cluster://:sesame@a,b/0":                           "only database 0",
		"redis://host:6379&password=sesame":                       "host and port",
		"redis://:sesame@${HOST}:6379":                            "host and port",
	} {
		_, err := ParseTarget(typed, Access{})
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "sesame") {
			t.Errorf("%s: %v; want %q", typed, err, want)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
