package main

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestServeRefusesAPublicAddressWithoutAPassword(t *testing.T) {
	for listen, public := range map[string]bool{
		defaultListen: false, "[::1]:80": false, ":80": true, "0.0.0.0:80": true, "[::]:80": true, "192.0.2.1:80": true,
	} {
		_, err := (&gate{}).resolve(listen)
		if refused := err != nil; refused != public {
			t.Errorf("%s without a password: %v", listen, err)
		}
		_, err = (&gate{password: "secret"}).resolve(listen)
		mustGat(t, err)
	}
}

func TestServeRefusesForeignHostNames(t *testing.T) {
	g, err := newGate("Ops.test:80", []string{"locks.test:443"}, "")
	mustGat(t, err)
	g.password = ""
	for host, allowed := range map[string]bool{
		"localhost:8379": true, "LOCALHOST.": true, "127.0.0.1:1": true, "[::1]:8379": true, "ops.test": true, "locks.test": true,
		"": false, "foreign.test": false, "localhost.foreign.test": false, "127.0.0.1.foreign.test:8379": false,
	} {
		r, reply := httptest.NewRequest(http.MethodGet, "/", nil), httptest.NewRecorder()
		r.Host = host
		g.protect(http.NotFoundHandler()).ServeHTTP(reply, r)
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
		(&gate{password: password}).protect(http.NotFoundHandler()).ServeHTTP(reply, r)
		if reply.Code != want {
			t.Errorf("password %q: status %d", password, reply.Code)
		}
	}
}

func mustGat(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
