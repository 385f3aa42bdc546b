package storetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// Network is the way of a client to its servers: a proxy before each.
type Network []*faultproxy.Stream

// NewNetwork starts the proxies, which end with the test.
func NewNetwork(t testing.TB, servers ...string) (n Network) {
	for _, server := range servers {
		n = append(n, faultproxy.NewStream(t, server))
	}
	return n
}

// Addrs returns the addresses for the client.
func (n Network) Addrs() (all []string) {
	for _, p := range n {
		all = append(all, p.Addr())
	}
	return all
}

// Hang holds back all traffic until heal is called, or the test ends.
func (n Network) Hang(t *testing.T) (heal func()) {
	hold := func(held bool) {
		for _, p := range n {
			p.Hold(held, held)
		}
	}
	hold(true)
	heal = func() { hold(false) }
	t.Cleanup(heal)
	return heal
}

// SuddenlySlow tests that a network which becomes slow from one moment to the next costs no lock, if answers
// still come in a fraction of the lease.
func SuddenlySlow(t *testing.T, server string, newLocker func(servers []string, ttl holdfast.Option) *holdfast.Locker) {
	const lockers, each, ttl = 8, 3, 12 * time.Second
	var proxies Network
	var locks []*holdfast.Lock
	for i := range lockers {
		own := NewNetwork(t, server, server, server) // so that the client can try another connection
		proxies = append(proxies, own...)
		l := newLocker(own.Addrs(), holdfast.WithTTL(ttl))
		for j := range each {
			locks = append(locks, Acquire(t, l, fmt.Sprint(i, "-", j)))
			time.Sleep(20 * time.Millisecond)
		}
	}
	for _, p := range proxies {
		p.Jitter(ttl / 6)
	}
	AwaitRenewal(t, time.Now().Add(2*ttl), locks...)
}
