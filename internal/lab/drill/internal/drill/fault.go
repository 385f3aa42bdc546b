//go:build unix

package drill

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/lab/proof/history"
)

// fault is what happens to a lock that is held and waited for.
type fault struct {
	name  string
	text  string // for people
	kinds []Kind // of servers that it can happen to
	use   use    // "": an exclusive lock
	full  bool   // left out of a quick run: a like one is there

	long    bool    // it lasts for a partition: fewer trials
	proxied bool    // it is one of the network
	own     bool    // no other batch may have its servers
	rate    float64 // of the servers' clocks; 0: that of the machine
	clocks  bool    // the servers have clocks that can be set

	failover bool // the Sentinels are to act
	isolates bool // the primary is behind a border; see startIsolatable
	handed   bool // it comes just after the holder was handed the lock
	harmless bool // the holder must keep the lock
	graced   bool // holders must keep their locks, which have the default TTL, by the grace period; see startTaking

	acknowledged bool // all its locks have WithReplicas and WithAcknowledgedRenewals

	// forgets are the kinds on which the lock itself is lost by it, while its holder knows nothing:
	// then two may hold it for a moment, which no lock on such servers can prevent.
	forgets []Kind

	slow    int            // how many times longer the TTL is: 0 is 1
	control control        // what is left out of all trials
	shows   func(row) bool // that they have shown the violation that there must be then

	do func(b *batch) // from the beginning to the end
}

var (
	onRedis    = []Kind{single, sentinel, majority}
	consensus  = []Kind{Etcd, ZooKeeper}
	everywhere = slices.Concat(onRedis, consensus)
	voting     = append([]Kind{majority}, consensus...)
)

// faults are all of them. T is the TTL.
var faults = slices.Concat(networkFaults, isolationFaults, processFaults, handOverFaults, serverFaults, graceFaults, memberFaults, clockFaults,
	useFaults(), controls, graceControls())

var networkFaults = []fault{
	jitter(50*time.Millisecond, true), jitter(500*time.Millisecond, false), jitter(5*time.Second, true),
	{name: "lost", text: "one reply in five is lost", kinds: onRedis, proxied: true, do: func(b *batch) {
		b.rules(3*b.TTL, faultproxy.DropReplyAndClose())
	}},
	{name: "twice", text: "one command in five arrives twice", kinds: onRedis, proxied: true, full: true,
		do: func(b *batch) {
			b.rules(3*b.TTL, faultproxy.Duplicate())
		}},
	{name: "late", text: "one command and one reply in five come 1.5 TTL late", kinds: onRedis, proxied: true,
		do: func(b *batch) {
			b.rules(4*b.TTL, faultproxy.DelayRequest(3*b.TTL/2), faultproxy.Delay(3*b.TTL/2))
		}},
	partition("cut-holder", "the holder is cut off", everywhere, false, ofHolder, proxy.Hang),
	partition("cut-holder-oneway", "replies to the holder are cut off", everywhere, true, ofHolder, proxy.DropReplies),
	partition("cut-minority", "a minority of servers is cut off", voting, false, ofMinority, proxy.Hang),
	partition("cut-minority-oneway", "replies of a minority are cut off", voting, true, ofMinority, proxy.DropReplies),
	partition("cut-majority", "a majority of servers is cut off", voting, true, ofMajority, proxy.Hang),
	partition("cut-majority-oneway", "replies of a majority are cut off", voting, false, ofMajority, proxy.DropReplies),
	{name: "split", text: "primary and holder are cut off from all others, whose connections the primary closes", kinds: []Kind{sentinel}, proxied: true, long: true,
		own: true, failover: true,
		forgets: []Kind{sentinel}, do: (*batch).split},
	{name: "split-acknowledged", text: "the same with WithAcknowledgedRenewals", kinds: []Kind{sentinel}, proxied: true, long: true,
		own: true, failover: true, acknowledged: true, do: (*batch).split},
}

// faultOf returns the fault of a name, nil if there is none.
func faultOf(name string) *fault {
	i := slices.IndexFunc(faults, func(f fault) bool { return f.name == name })
	if i < 0 {
		return nil
	}
	return &faults[i]
}

// partition changes some proxies for the time of a partition.
func partition(name, text string, kinds []Kind, full bool, which func(*batch) []proxy, how func(proxy)) fault {
	return fault{
		name: name, text: text, kinds: kinds, full: full, proxied: true, long: true,
		do: func(b *batch) { b.cutFor(b.Partition, which(b), how) },
	}
}

func ofHolder(b *batch) []proxy   { return b.holder.proxies }
func ofMinority(b *batch) []proxy { return b.proxiesOf(b.Kind.minority()) }
func ofMajority(b *batch) []proxy { return b.proxiesOf(b.Kind.majority()) }

func jitter(most time.Duration, full bool) fault {
	return fault{
		name: "jitter-" + most.String(), text: fmt.Sprintf("replies take up to %v s longer", most.Seconds()),
		kinds: everywhere, full: full, proxied: true,
		do: func(b *batch) {
			for _, p := range b.proxies() {
				p.Jitter(most)
				defer p.Jitter(0)
			}
			b.begin()
			time.Sleep(3*b.TTL + most)
		},
	}
}

var processFaults = []fault{pause(0.3, true), pause(1, true), pause(3, false)}

func pause(ttls float64, full bool) fault {
	return fault{
		name: fmt.Sprintf("pause-%v", ttls), text: fmt.Sprintf("the holder is stopped for %v TTL", ttls),
		kinds: everywhere, full: full,
		do: func(b *batch) {
			b.begin()
			b.holder.process.Stop()
			time.Sleep(time.Duration(ttls * float64(b.TTL)))
			b.holder.process.Cont()
		},
	}
}

var serverFaults = []fault{
	{name: "kill", text: "Redis (of five: three) is killed, and back without its data after 2 TTL", kinds: []Kind{single, majority},
		own: true, full: true,
		do: func(b *batch) {
			b.restart(2 * b.TTL)
		}},
	{name: "kill-minority", text: "a minority of servers is killed", kinds: []Kind{majority}, own: true,
		do: func(b *batch) {
			b.begin()
			for _, s := range b.Servers.data[:b.Kind.minority()] {
				s.Kill()
			}
			time.Sleep(2 * b.TTL)
		}},
	{name: "restart", text: "Redis (of five: three) is restarted at once, without its data", kinds: onRedis, own: true,
		forgets: []Kind{single, sentinel},
		do: func(b *batch) {
			b.restart(0)
		}},
	{name: "failover", text: "the primary is killed, the replica takes over", kinds: []Kind{sentinel}, own: true, failover: true,
		do: (*batch).failover},
	{name: "failover-behind", text: "the same with a replica that is 1.5 TTL behind", kinds: []Kind{sentinel},
		own: true, failover: true, full: true, do: (*batch).failoverBehind},
}

var clockFaults = []fault{
	{name: "step", text: "a server's clock is set forward by 2 TTL", kinds: onRedis, own: true, clocks: true,
		forgets: []Kind{single, sentinel},
		do: func(b *batch) {
			b.begin()
			b.must(b.Servers.clocks[0].Step(2 * b.TTL))
			time.Sleep(b.TTL)
		}},
	fast(1.01, nil, true), fast(1.1, onRedis, false),
}

// fast lets the servers' clocks be faster than those of clients, and cuts the holder off, so that only the clocks
// keep two holders apart.
func fast(rate float64, forgets []Kind, full bool) fault {
	return fault{
		name:  fmt.Sprintf("fast-%.0f", 100*(rate-1)),
		text:  fmt.Sprintf("servers' clocks are %.0f %% fast, the holder is cut off", 100*(rate-1)),
		kinds: onRedis, own: true, clocks: true, proxied: true, rate: rate, forgets: forgets, full: full,
		do: func(b *batch) { b.cutFor(3*b.TTL, b.holder.proxies, proxy.Hang) },
	}
}

// controls must show violations, or the drill sees none. In some the holder is stopped meanwhile, so that it cannot
// hear, and the TTL is longer, so that the machine may be busy.
var controls = []fault{
	{name: "control-unchecked", text: "stopped for 3 TTL, and never asks whether the lock is valid",
		kinds:   append([]Kind{single}, consensus...),
		control: unchecked, shows: believed, do: pause(3, false).do},
	{name: "control-tokens", text: "restarted without its data, with a plain counter", kinds: []Kind{single},
		own: true, slow: 10,
		control: sharedTokens, shows: func(r row) bool { return r.Accepted > 0 }, do: (*batch).restartUnheard},
	{name: "control-forgetful", text: "a majority restarted without its data, called durable", kinds: []Kind{majority},
		own: true, slow: 10,
		control: forgetful, shows: believed, do: (*batch).restartUnheard},
	fastControl(),
}

func believed(r row) bool { return r.Believed > 0 }

// fastControl has clocks that differ by more than drift and margin allow for.
func fastControl() fault {
	f := fast(2, nil, false)
	f.name, f.kinds, f.slow, f.control, f.shows = "control-fast", []Kind{single}, 2, tooFast, believed
	return f
}

// restartUnheard restarts servers without their data while the holder is stopped: until the rivals have the
// locks, and for less than the holder's validity.
func (b *batch) restartUnheard() {
	b.holder.process.Stop()
	defer b.holder.process.Cont()
	b.restart(0)
	await(b.TTL/2-(history.Now()-b.from), b.hasAll("rival"))
}

// restart kills the server, the primary or a majority of servers, and starts them again without
// their data after some time.
func (b *batch) restart(after time.Duration) {
	hit := b.Servers.data[:b.Kind.majority()]
	b.begin()
	for _, s := range hit {
		s.Kill()
	}
	time.Sleep(after)
	for _, s := range hit {
		s.Restart()
	}
}

func (b *batch) cutFor(d time.Duration, proxies []proxy, how func(proxy)) {
	b.begin()
	for _, p := range proxies {
		how(p)
		defer p.Heal()
	}
	time.Sleep(d)
}

// rules puts each action on one command in five of both workers, for some time. The servers are Redis.
func (b *batch) rules(d time.Duration, actions ...faultproxy.Action) {
	b.begin()
	for i, p := range b.proxies() {
		for j, action := range actions {
			sometimes := oneIn(5, rand.New(rand.NewPCG(b.Seed, uint64(i*len(actions)+j))))
			h := p.(*faultproxy.Proxy).Inject(faultproxy.Rule{Match: faultproxy.AfterHandshake(sometimes), Do: action})
			defer h.Remove()
		}
	}
	time.Sleep(d)
}

// oneIn matches one command in n, at random, for several goroutines.
func oneIn(n int, rnd *rand.Rand) func([]string) bool {
	var mu sync.Mutex
	return func([]string) bool {
		mu.Lock()
		defer mu.Unlock()
		return rnd.IntN(n) == 0
	}
}
