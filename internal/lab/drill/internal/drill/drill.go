//go:build unix

package drill

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/term"

	"github.com/holdfast-go/holdfast/internal/lab/harness"
)

// batchLimit is how long a batch may take.
const batchLimit = 5 * time.Minute

// drill is a run of the program.
type drill struct {
	options
	out    io.Writer
	start  time.Time
	shared map[Kind]func() *servers // for all batches that do not hurt them

	mu sync.Mutex
	// What follows is guarded by mu.
	batches  int
	running  int
	outcomes []outcome
	problems []string // that are no outcome of a trial

	unclocked []string // batches for which clocks would have to be set
}

func newDrill(o options, out io.Writer) *drill {
	return &drill{options: o, out: out, start: time.Now(), shared: map[Kind]func() *servers{}}
}

// job is a batch that is to be played.
type job struct {
	kind  Kind
	fault *fault
	round int
}

// name is the beginning of the names of all its trials.
func (j job) name() string { return string(j.kind) + "/" + j.fault.name }

// seedOf returns that of a job.
func (d *drill) seedOf(j job) uint64 {
	h := fnv.New64a()
	fmt.Fprint(h, d.seed, j.name(), j.round) // a hash takes everything
	return h.Sum64()
}

// jobs returns a round of all that was selected: long ones first, and else mixed, so that what runs
// side by side differs.
func (d *drill) jobs(round int) (all []job) {
	for i := range faults {
		f := &faults[i]
		for _, k := range f.kinds {
			j := job{k, f, round}
			if slices.Contains(played(), k) && d.options.run.MatchString(j.name()) && (d.scale.again > 0 || !f.full) {
				all = append(all, j)
			}
		}
	}
	rnd := rand.New(rand.NewPCG(d.seed, uint64(round)))
	rnd.Shuffle(len(all), func(a, b int) { all[a], all[b] = all[b], all[a] })
	isLong := func(j job) bool { return j.fault.long }
	return append(slices.DeleteFunc(slices.Clone(all), func(j job) bool { return !isLong(j) }), slices.DeleteFunc(all, isLong)...)
}

// play plays everything. Its error is that nothing can be played.
func (d *drill) play(ctx context.Context) error {
	shorter := ""
	if d.partition < fullScale.partition {
		shorter = fmt.Sprintf(" (%v in a full run)", fullScale.partition)
	}
	fmt.Fprintf(d.out, "drill: %s, TTL %v, partitions of %v%s, seed %d\n", d.scale.name, d.ttl, d.partition, shorter, d.seed)
	if len(d.jobs(0)) == 0 {
		return errors.New("no trial has such a name")
	}
	stopProgress := d.progress()
	defer stopProgress()
	return harness.Run(ctx, func(t testing.TB) {
		d.prepare(t)
		var all sync.WaitGroup
		defer all.Wait()
		g := newGate(d.parallel, d.scale)
		plays := func(round int) bool { return d.playsRound(round) && !t.Failed() } // else there are no servers
		for round := 0; plays(round); round++ {
			for _, j := range d.jobs(round) {
				if !plays(round) {
					break
				}
				if !g.enter(ctx) {
					return
				}
				all.Go(func() { // ended by the end of the batch, or of ctx
					defer g.leave()
					d.take(ctx, j, d.programOf(j, d.seedOf(j), d.countOf(j)))
				})
			}
		}
	})
}

// playsRound reports whether another batch of a round is to begin.
func (d *drill) playsRound(round int) bool {
	return round == 0 || round < d.rounds || d.rounds == 0 && time.Since(d.start) < d.again
}

// prepare provides the servers that batches share. They start when they are needed, and end with t.
func (d *drill) prepare(t testing.TB) {
	for _, k := range played() {
		d.shared[k] = sync.OnceValue(func() *servers {
			started := make(chan *servers, 1)
			go func() { // of its own, because a failure of t ends it; then the servers are nil
				defer close(started)
				started <- startServers(t, k, d.ttl, fault{})
			}()
			return <-started
		})
	}
}

// variants are the set-ups that share a batch.
func (j job) variants() (all []trial) {
	setups := []trial{{}}
	switch {
	case j.fault.acknowledged:
		setups = []trial{{Replicas: true, Acknowledged: true}}
	case j.kind == sentinel && j.fault.control == complete: // WithReplicas would hide what a control has to show
		setups = append(setups, trial{Replicas: true})
	}
	for _, t := range setups {
		for _, fenced := range []bool{false, true} {
			t.Fenced, t.Control, t.Use = fenced, j.fault.control, j.fault.use
			all = append(all, t)
		}
	}
	return all
}

// countOf returns how many trials of each set-up a batch has.
func (d *drill) countOf(j job) int {
	switch {
	case j.fault.long || j.kind == majority && d.scale.again > 0: // where waiters ask five servers, again and again
		return (d.scale.count + 2) / 3
	case j.fault.control != complete && d.scale.again == 0: // one that shows nothing by chance would be a false alarm
		return 3 * d.scale.count
	}
	return d.scale.count
}

// programOf makes a batch of so many trials of each set-up.
func (d *drill) programOf(j job, seed uint64, count int) program {
	d.mu.Lock()
	d.batches++
	p := program{
		ID: fmt.Sprint("b", d.batches), Kind: j.kind, Fault: j.fault.name, Seed: seed,
		TTL: d.ttl * time.Duration(max(1, j.fault.slow)), Pace: d.ttl, Partition: d.partition, Show: -1,
	}
	d.mu.Unlock()
	if j.fault.graced {
		p.TTL = defaultTTL
	}
	for range count {
		for _, t := range j.variants() {
			t.Key = fmt.Sprintf("%s:%d", p.ID, len(p.Trials))
			if j.kind == cluster {
				t.Key = firstMemberTag + t.Key
			}
			p.Trials = append(p.Trials, t)
		}
	}
	return p
}

// take plays a batch and takes in what has come of it.
func (d *drill) take(ctx context.Context, j job, p program) {
	d.mu.Lock()
	d.running++
	d.mu.Unlock()
	r := d.send(ctx, j, p)
	d.mu.Lock()
	defer d.mu.Unlock()
	d.running--
	switch {
	case ctx.Err() != nil:
		return
	case r.NoClock:
		d.unclocked = append(d.unclocked, j.name())
	case r.Error != "":
		d.problems = append(d.problems, fmt.Sprintf("%s/%x: %s", j.name(), p.Seed, r.Error))
	}
	d.outcomes = append(d.outcomes, r.Outcomes...)
}

// send plays a batch in a process of its own.
func (d *drill) send(ctx context.Context, j job, p program) (r result) {
	if !j.fault.own {
		if p.Servers = d.shared[j.kind](); p.Servers == nil {
			return result{Error: "the servers that are shared have not started"}
		}
	}
	err := harness.Run(ctx, func(t testing.TB) { // the end of ctx kills the process, and with it all that it has started
		harness.Start(t, "batch", p, "TMPDIR="+t.TempDir()).Receive(&r, batchLimit)
	})
	if err != nil {
		r.Error = err.Error()
	}
	return r
}

// progress shows how far it is, on a terminal, until the returned function is called.
func (d *drill) progress() (stop func()) {
	f, ok := d.out.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return func() {}
	}
	stopTicks := every(time.Second/4, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		fmt.Fprintf(f, "\r\x1b[K%v: %d trials, %d batches under way", time.Since(d.start).Round(time.Second), len(d.outcomes), d.running)
	})
	return func() {
		stopTicks()
		fmt.Fprint(f, "\r\x1b[K")
	}
}

// every calls do periodically until stop, which waits for a call under way.
func every(period time.Duration, do func()) (stop func()) {
	end := make(chan struct{})
	go func() { // ended by stop
		for ticks := time.Tick(period); ; do() {
			select {
			case <-end:
				return
			case <-ticks:
			}
		}
	}()
	return func() { end <- struct{}{} }
}
