//go:build unix

package drill

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/rpc"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/lab/proof/history"
	"github.com/holdfast-go/holdfast/internal/leaktest"
)

// What a worker finds out about itself.
const (
	pollEvery = 5 * time.Millisecond  // between two questions whether a lock is held
	longGap   = 25 * time.Millisecond // more than that between them: the process was not running
)

// busy is after how many writes a holder writes less often: the first has to be at it when the fault comes.
var busy = map[string]int{"holder": 20, "rival": 4}

// orders are what a worker is to do: to take the lock of each trial, write under it, and give it
// back when its standard input is closed.
type orders struct {
	Role     string
	Seed     uint64
	Kind     Kind
	Servers  []string          // those with the keys, or the Sentinels
	Master   string            // as the Sentinels call it
	Routes   map[string]string // by way of which address a server is reached, if not directly
	Resource string            // socket
	TTL      time.Duration
	Pace     time.Duration // see program
	Trials   []trial
	InTurn   bool // it asks for a lock only when Resource.AwaitTurn has returned
}

// trial is one lock, for which two workers compete.
type trial struct {
	Key      string
	Use      use
	Fenced   bool
	Replicas bool    // WithReplicas
	Control  control // what is left out, so that the drill has something to see

	Acknowledged bool // WithAcknowledgedRenewals
}

// hold is what became of a worker's part in a trial, beside its history. Times are those of the
// history's clock, 0 for what did not happen.
type hold struct {
	Got     time.Duration // the lock
	Heard   time.Duration // that the lock was lost
	Refused int           // stale writes
	Failed  string        // what went wrong, and has nothing to do with the fault
}

// gap is a time in which a process was not running.
type gap struct{ From, To time.Duration }

// workerReport is what a worker sends at its end.
type workerReport struct {
	Holds   []hold // by trial
	History []byte
	Gaps    []gap
	Left    string // goroutines and connections that are still there
}

// worker is one process with a part in all trials of a batch.
type worker struct {
	orders
	log      *history.Log
	resource *rpc.Client
	ctx      context.Context // ends when locks are to be given back
	beliefs  sync.Map        // keys are the *history.Belief of each lock that is held
	report   workerReport

	counter *fencing.Counter // which has no floor, for a control
}

// work is the main function of a worker.
func work() {
	ctx, end := context.WithCancel(context.Background())
	w := &worker{ctx: ctx}
	exitOn(harness.Input(&w.orders))
	go func() { // ended by the end of the standard input, at the latest with its parent
		_, _ = io.Copy(io.Discard, os.Stdin)
		end()
	}()
	resource, err := rpc.Dial("unix", w.Resource)
	exitOn(err)
	var events bytes.Buffer
	w.resource, w.log = resource, history.NewLog(&events, w.Role)
	fmt.Println("running")
	if err := harness.Run(ctx, w.run); err != nil {
		w.report.Left = err.Error()
	}
	exitOn(w.log.Err())
	w.report.History = events.Bytes()
	exitOn(harness.Report(w.report))
}

// run takes part in all trials. It fails t if anything is left after them.
func (w *worker) run(t testing.TB) {
	w.report.Holds = make([]hold, len(w.Trials))
	leaktest.Check(t)
	checkSockets(t)
	lockers := w.lockers(t)
	t.Cleanup(w.poll())
	var all sync.WaitGroup
	for i, trial := range w.Trials {
		all.Go(func() { // ended by w.ctx
			w.take(i, trial, lockers[i%len(lockers)], &w.report.Holds[i])
		})
	}
	all.Wait()
}

// take takes the lock of one trial.
func (w *worker) take(i int, t trial, locker *holdfast.Locker, h *hold) {
	rnd := rand.New(rand.NewPCG(w.Seed, uint64(i)))
	if !w.InTurn {
		w.sleep(context.Background(), share(rnd, 0, w.Pace/3)) // renewals shall not come all at once
	} else if err := w.awaitTurn(t); err != nil {
		h.Failed = err.Error()
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	detach := context.AfterFunc(w.ctx, cancel) // which ends the wait, but not the lock
	taken, err := w.acquire(ctx, locker, t)
	detach()
	if err != nil { // it is in the history
		return
	}
	if err := w.hold(t, taken, h, rnd); err != nil {
		h.Failed = err.Error()
	}
}

// awaitTurn waits until the worker may ask for the lock of a trial.
func (w *worker) awaitTurn(t trial) error {
	select {
	case call := <-w.resource.Go("Resource.AwaitTurn", Claim{Role: w.Role, Key: t.Key}, new(Answer), nil).Done:
		return call.Error
	case <-w.ctx.Done():
		return errors.New("its turn has never come")
	}
}

// acquire waits for the lock, also where it is not to be had for a while.
func (w *worker) acquire(ctx context.Context, locker *holdfast.Locker, t trial) (lock, error) {
	for {
		k, err := history.Acquire(w.log, t.Key, func() (lock, error) { return w.obtain(ctx, locker, t) })
		again := errors.Is(err, holdfast.ErrUnavailable) || t.Use == ticking && errors.Is(err, holdfast.ErrNotAcquired)
		switch {
		case err == nil && t.Control == unchecked:
			return blind{k}, nil
		case err == nil:
			return k, nil
		case !again || !w.sleep(ctx, w.Pace/10):
			return nil, err
		}
	}
}

// sleep waits for d, and reports whether neither ctx nor the trial has ended by then.
func (w *worker) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
	case <-w.ctx.Done():
	}
	return false
}

// share returns a time between two.
func share(rnd *rand.Rand, from, to time.Duration) time.Duration {
	return from + time.Duration(rnd.Float64()*float64(to-from))
}
