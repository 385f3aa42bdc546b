//go:build unix

package drill

import (
	"slices"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
)

// Foundation is what locks stand on in a program that has something else than Redis: members that agree,
// so that they forget nothing for as long as a majority of them has its data.
type Foundation struct {
	Kind  Kind
	Title string // in tables

	// Start starts n members until the end of t, and waits until they serve.
	Start func(t testing.TB, n int) []Member
	// Open returns a Locker on the members at these addresses. Its client is closed at the end of t.
	Open func(t testing.TB, addrs []string, options ...holdfast.Option) (*holdfast.Locker, error)
	// Left returns the keys at these addresses that have a part in their names, and are there for a lock
	// or somebody who waits for it.
	Left func(addrs []string, part string) ([]string, error)
	// Missing says what would have to be installed first, nil if there is nothing.
	Missing func() error
	// Children are functions of this program that Start runs as processes, by redistest.Child.
	Children map[string]func()
}

// Member is one server.
type Member interface {
	Addr() string // for clients
	Leads() bool
	Kill()
	Start() // after Kill, with the data that it had
	Stop()  // it does nothing until Cont
	Cont()
}

// foundations are those of this program. None: it is that for Redis. Prepare sets them.
var foundations []Foundation

// foundation returns that of a kind, nil for the kinds that are Redis.
func (k Kind) foundation() *Foundation {
	i := slices.IndexFunc(foundations, func(f Foundation) bool { return f.Kind == k })
	if i < 0 {
		return nil
	}
	return &foundations[i]
}

// played returns the kinds that this program can play.
func played() (all []Kind) {
	if len(foundations) == 0 {
		return append(slices.Clip(onRedis), cluster)
	}
	for _, f := range foundations {
		all = append(all, f.Kind)
	}
	return all
}

// proxy is what a fault of the network happens to.
type proxy interface {
	Hang()
	DropReplies()
	Heal()
	Jitter(most time.Duration)
}

// stream is a proxy for what is not Redis. It loses nothing, but delivers it when it heals, as TCP does.
type stream struct{ *faultproxy.Stream }

func (s stream) Hang()        { s.Hold(true, true) }
func (s stream) DropReplies() { s.Hold(false, true) }
func (s stream) Heal()        { s.Hold(false, false) }

// proxyTo starts a proxy for a server, until the end of the batch.
func (b *batch) proxyTo(addr string) (p proxy, at string) {
	if b.Kind.foundation() != nil {
		s := faultproxy.NewStream(b.t, addr)
		return stream{s}, s.Addr()
	}
	r := faultproxy.New(b.t, addr)
	return r, r.Addr()
}

// memberFaults are for members that keep their data, and so have no excuse.
var memberFaults = []fault{
	{name: "break", text: "one reply in five is lost, and its connection with it", kinds: consensus, proxied: true, do: func(b *batch) {
		b.begin()
		for _, p := range b.proxies() {
			p.(stream).Break(5)
			defer p.(stream).Break(0)
		}
		time.Sleep(3 * b.TTL)
	}},
	outage("kill-leader", "the leader is killed, and back after 2 TTL", (*batch).leader, Member.Kill, 2, Member.Start),
	outage("stop-leader", "the leader is stopped for 3 TTL", (*batch).leader, Member.Stop, 3, Member.Cont),
	outage("kill-all", "all members are killed, and back with their data after 2 TTL", (*batch).members, Member.Kill, 2, Member.Start),
}

// outage takes some members down, and brings them up after so many TTLs.
func outage(name, text string, which func(*batch) []Member, down func(Member), ttls int, up func(Member)) fault {
	return fault{name: name, text: text, kinds: consensus, own: true, do: func(b *batch) {
		hit := which(b)
		b.begin()
		for _, m := range hit {
			down(m)
			defer up(m)
		}
		time.Sleep(time.Duration(ttls) * b.TTL)
	}}
}

func (b *batch) members() []Member { return b.Servers.members }

// leader returns only the member that leads.
func (b *batch) leader() []Member {
	i := -1
	await(takeLimit, func() bool {
		i = slices.IndexFunc(b.members(), Member.Leads)
		return i >= 0
	})
	if i < 0 {
		b.t.Fatal("the members have no leader")
	}
	return b.members()[i : i+1]
}
