//go:build unix

package drill

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/fencing"
	"github.com/holdfast-go/holdfast/internal/lab/proof/history"
)

// lock is what a holder needs of one.
type lock interface {
	history.Lock
	Context() context.Context
}

// hold works under a lock that was taken, as services should: it shows its token before it reads, and
// asks whether the lock is held before each write. It ends when the lock is lost, or with the trial.
func (w *worker) hold(t trial, k lock, h *hold, rnd *rand.Rand) error {
	h.Got = history.Now()
	heard := make(chan struct{})
	stop := context.AfterFunc(k.Context(), func() { // ended by itself
		h.Heard = history.Now()
		close(heard)
	})
	belief := w.log.Believe(k)
	w.beliefs.Store(belief, true)
	err := w.write(t, k, rnd)
	if errors.Is(err, fencing.ErrStale) {
		h.Refused++
		err = nil
	}
	if err == nil {
		select {
		case <-k.Context().Done():
		case <-w.ctx.Done():
		}
	}
	w.beliefs.Delete(belief)
	_ = belief.Ask() // once more: the error is in the history
	belief.Close()
	if !stop() { // it has run, or is about to
		<-heard
		// It cleans up, for longer than the margin: what another gets before that, it has not got from here.
		time.Sleep(w.TTL / 4)
	}
	return errors.Join(err, ignoreLoss(w.log.Release(k)))
}

// ignoreLoss is for a release: that a lock was lost is what the history tells.
func ignoreLoss(err error) error {
	if errors.Is(err, holdfast.ErrLost) || errors.Is(err, holdfast.ErrUnavailable) {
		return nil
	}
	return err
}

// write reads and then writes again and again, for as long as the lock is held.
func (w *worker) write(t trial, k lock, rnd *rand.Rand) error {
	c := Claim{Role: w.Role, Key: t.Key, Token: k.Token(), Owner: k.Owner()}
	if t.Control == sharedTokens {
		c.Owner = ""
	}
	if c.Token != 0 {
		err := w.log.Enter(t.Key, c.Token, func() error {
			_, err := w.ask("Enter", c)
			return err
		})
		if err != nil {
			return err
		}
	}
	_, err := w.log.Read(t.Key, func() (string, error) { return w.ask("Read", c) })
	if err != nil {
		return err
	}
	for n := 1; ; n++ {
		pause := share(rnd, 0, w.Pace/10)
		if n > busy[w.Role] {
			pause = w.Pace / 2
		}
		if !w.sleep(k.Context(), pause) || k.Err() != nil {
			return nil
		}
		time.Sleep(share(rnd, w.Pace/50, w.Pace/15)) // the write is on its way, for less than the margin
		c.Value = fmt.Sprint(w.Role, " ", n)
		err := w.log.Update(t.Key, c.Token, func() (saw, wrote string, err error) {
			saw, err = w.ask("Write", c)
			return saw, c.Value, err
		})
		if err != nil {
			return err
		}
	}
}

// ask calls the resource, and returns the value that was there.
func (w *worker) ask(method string, c Claim) (string, error) {
	var a Answer
	err := w.resource.Call("Resource."+method, c, &a)
	if a.Stale != nil {
		err = a.Stale
	}
	return a.Value, err
}

// poll asks all locks again and again whether they are held, and notes when the process did not run.
func (w *worker) poll() (stop func()) {
	last := history.Now()
	return every(pollEvery, func() {
		now := history.Now()
		if now-last > longGap {
			w.report.Gaps = append(w.report.Gaps, gap{last, now})
		}
		last = now
		for belief := range w.beliefs.Range {
			_ = belief.(*history.Belief).Ask() // the error is in the history
		}
	})
}

// sockets returns how many this process has open, 0 where that cannot be seen.
func sockets() (n int) {
	files, _ := os.ReadDir("/proc/self/fd") // there is none on other systems
	for _, f := range files {
		if to, err := os.Readlink("/proc/self/fd/" + f.Name()); err == nil && strings.HasPrefix(to, "socket:") {
			n++
		}
	}
	return n
}

// checkSockets fails t if more sockets are open some time after its end than now.
func checkSockets(t testing.TB) {
	before := sockets()
	t.Cleanup(func() {
		await(5*time.Second, func() bool { return sockets() <= before })
		if n := sockets() - before; n > 0 {
			t.Error(fmt.Sprint(n, " connections left"))
		}
	})
}
