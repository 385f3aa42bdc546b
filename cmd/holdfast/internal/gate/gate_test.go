package gate

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestServeRefusesAPublicAddressWithoutAPassword(t *testing.T) {
	for listen, public := range map[string]bool{
		DefaultListen: false, "[::1]:80": false, ":80": true, "0.0.0.0:80": true, "[::]:80": true, "192.0.2.1:80": true,
	} {
		_, err := (&Gate{}).Resolve(listen)
		if refused := err != nil; refused != public {
			t.Errorf("%s without a password: %v", listen, err)
		}
		_, err = (&Gate{password: "secret"}).Resolve(listen)
		must(t, err)
	}
}

func TestServeRefusesForeignHostNames(t *testing.T) {
	g, err := NewGate("Ops.test:80", []string{"locks.test:443"}, "")
	must(t, err)
	g.password = ""
	for host, allowed := range map[string]bool{
		"localhost:8379": true, "LOCALHOST.": true, "127.0.0.1:1": true, "[::1]:8379": true, "ops.test": true, "locks.test": true,
		"": false, "foreign.test": false, "localhost.foreign.test": false, "127.0.0.1.foreign.test:8379": false,
	} {
		r, reply := httptest.NewRequest(http.MethodGet, "/", nil), httptest.NewRecorder()
		r.Host = host
		g.Protect(http.NotFoundHandler()).ServeHTTP(reply, r)
		if passed := reply.Code == http.StatusNotFound; passed != allowed {
			t.Errorf("Host %q: status %d", host, reply.Code)
		}
	}
}

func TestServeBehindAProxyNeedsAPassword(t *testing.T) {
	t.Parallel()
	for password, want := range map[string]int{"": http.StatusForbidden, "sesame": http.StatusNotFound} {
		r, reply := httptest.NewRequest(http.MethodGet, "http://127.0.0.1/", nil), httptest.NewRecorder()
		r.Header.Set("X-Forwarded-For", "192.0.2.1")
		r.SetBasicAuth("", password)
		(&Gate{password: password}).Protect(http.NotFoundHandler()).ServeHTTP(reply, r)
		if reply.Code != want {
			t.Errorf("password %q: status %d", password, reply.Code)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
