//go:build unix

package drill

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/lab/proof/history"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// How long a batch waits for what should be there much sooner.
const (
	takeLimit   = 30 * time.Second // until all have taken their locks
	reportLimit = 40 * time.Second // until a worker has ended
)

// program is what the process of a batch is told.
type program struct {
	ID        string // in the keys
	Kind      Kind
	Fault     string
	Seed      uint64
	TTL       time.Duration
	Pace      time.Duration // what all that has nothing to do with the lease is measured by: the usual TTL
	Partition time.Duration
	Trials    []trial
	Servers   *servers // nil: it starts its own
	Show      int      // the trial whose history is wanted; negative: none
}

// result is what it says at its end.
type result struct {
	Outcomes []outcome
	Error    string
	NoClock  bool // clocks of servers cannot be set here
}

// batch is some trials that share servers, two processes and a fault. All else they have for themselves:
// keys, and the moments at which they act. It has a process of its own, so that none has to wait for another.
type batch struct {
	program
	fault *fault

	t        testing.TB
	rnd      *rand.Rand
	resource *Resource
	holder   *party
	rival    *party

	from, to time.Duration // of the fault, on the clock of histories
}

// party is one process of a batch.
type party struct {
	process *harness.Child
	proxies []proxy // to each of servers.all(), if the fault needs them
	orders  orders
	report  workerReport
}

// playBatch is the main function of the process of a batch.
func playBatch() {
	var b batch
	var r result
	exitOn(harness.Input(&b.program))
	err := harness.Run(context.Background(), func(t testing.TB) {
		b.t, b.fault, b.rnd = t, faultOf(b.Fault), rand.New(rand.NewPCG(b.Seed, 0))
		if b.fault.clocks {
			_, err := redistest.NewClock(t)
			r.NoClock = errors.Is(err, redistest.ErrNoClock)
			b.must(err)
		}
		b.run()
		r.Outcomes = b.outcomes()
		b.must(b.leftovers())
	})
	if err != nil {
		r.Error = err.Error()
	}
	exitOn(harness.Report(r))
}

// outcomes judges all trials.
func (b *batch) outcomes() (outcomes []outcome) {
	events := b.events()
	for i, t := range b.Trials {
		outcomes = append(outcomes, b.judge(i, events[t.Key]))
	}
	for i := range outcomes { // all histories of thousands of trials would fill the memory
		if i != b.Show && len(outcomes[i].Broken) == 0 {
			outcomes[i].History, outcomes[i].Gaps = nil, nil
		}
	}
	return outcomes
}

// run is the course of the batch: the holders take their locks, the rivals wait for them, the fault happens,
// and when it is over all is given back.
func (b *batch) run() {
	if b.Servers == nil {
		b.Servers = startServers(b.t, b.Kind, b.TTL, *b.fault)
	}
	b.resource = openResource(b.t, b.Trials)
	switch {
	case b.fault.handed:
		b.startHanded()
	case b.fault.graced:
		b.startTaking()
	default:
		b.holder = b.start("holder")
		await(takeLimit, b.hasAll("holder"))
		b.rival = b.start("rival")
		time.Sleep(b.Pace/2 + share(b.rnd, 0, b.Pace/3))
	}
	b.fault.do(b)
	b.to = history.Now()
	b.finish()
}

// hasAll returns a function that reports whether a worker has taken the locks of all trials.
func (b *batch) hasAll(role string) func() bool {
	return func() bool { return b.resource.entered(role) == len(b.Trials) }
}

// must ends the batch if err is not nil.
func (b *batch) must(err error) { harness.Must(b.t, err) }

// begin is called when the fault begins.
func (b *batch) begin() { b.from = history.Now() }

// finish lets those rivals take their locks that have not yet, and ends both processes.
func (b *batch) finish() {
	await(b.Pace, b.hasAll("rival")) // those whose holder has lost it
	time.Sleep(b.Pace / 3)
	b.holder.end()
	await(takeLimit, b.hasAll("rival"))
	time.Sleep(b.Pace / 3)
	b.rival.end()
	for _, p := range []*party{b.holder, b.rival} {
		p.process.Receive(&p.report, reportLimit)
		if code := p.process.Wait(); code != 0 {
			b.t.Fatalf("the %s has ended with %d", p.orders.Role, code)
		}
	}
}

// start starts a worker for all trials, and waits until it runs.
func (b *batch) start(role string) *party {
	p := &party{orders: orders{
		Role: role, Seed: b.rnd.Uint64(), Kind: b.Kind, Servers: b.Servers.addrs(), Master: b.Servers.Master, Routes: map[string]string{},
		Resource: b.resource.socket, TTL: b.TTL, Pace: b.Pace, Trials: b.Trials, InTurn: b.fault.graced,
	}}
	if b.fault.proxied {
		for i, addr := range b.Servers.all() {
			backend := addr
			if b.fault.isolates && role == "holder" && i == 0 { // It is on the primary's side of the border.
				backend = b.Servers.data[0].Addr()
			}
			proxy, at := b.proxyTo(backend)
			p.proxies = append(p.proxies, proxy)
			p.orders.Routes[addr] = at
		}
	}
	p.process = harness.Start(b.t, "worker", p.orders)
	p.process.ReadLine(batchLimit)
	return p
}

// end tells a worker to give back what it has.
func (p *party) end() { _ = p.process.Stdin.(io.Closer).Close() } // a worker that is gone is noticed by its missing report

// proxies returns those of both workers.
func (b *batch) proxies() []proxy { return b.proxiesOf(len(b.holder.proxies)) }

// proxiesOf returns those of the first n servers, of both workers.
func (b *batch) proxiesOf(n int) []proxy {
	return slices.Concat(b.holder.proxies[:n], b.rival.proxies[:n])
}

// await waits until done says so, or for as long as limit.
func await(limit time.Duration, done func() bool) {
	for end := time.Now().Add(limit); !done() && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
	}
}

// events returns the history of each trial, by its key.
func (b *batch) events() map[string][]history.Event {
	all, err := history.Load(bytes.NewReader(b.holder.report.History), bytes.NewReader(b.rival.report.History))
	b.must(err)
	events := make(map[string][]history.Event, len(b.Trials))
	for _, e := range all {
		events[e.Key] = append(events[e.Key], e)
	}
	return events
}
