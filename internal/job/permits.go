package job

import (
	"context"
	"time"

	"github.com/holdfast-go/holdfast/internal/bound"
	"github.com/holdfast-go/holdfast/store/clock"
)

// permitWait is the time in which an attempt of [Repeat] holds the job's key, and waits for its permits. That must not use up the
// window: neither that of this process, nor that of the replica which takes over after a deployment or a crash.
//
// The other replicas learn of the wait through the record of a stop, which begins the window again. A store that is down gets no
// such record, and soon costs the attempt its key, so an outage ends the window as it does for any job.
type permitWait struct {
	admission *admission
	ctx       context.Context

	began clock.Instant // It is 0 unless the attempt has got the job's key within its window.
	stop  func()        // It ends reopenWindow, and waits for a write in flight. It may be nil.
}

// begin is [Request.BeforePermits].
func (w *permitWait) begin() {
	a := w.admission
	now := a.record.serverTime()
	if verdict, _ := a.plan.decide(now); verdict != runNow {
		return
	}
	w.began = clock.Now()

	// If each retry began the window again, a job that always fails would be tried until its next planned time.
	if a.plan.isRetry() {
		return
	}
	waiting, cancel := context.WithCancel(context.WithoutCancel(w.ctx))
	done := make(chan struct{})
	w.stop = func() {
		cancel()
		<-done
	}
	go func() { // It ends with the wait, or with the write that is in flight then.
		defer close(done)
		w.reopenWindow(waiting, now)
	}()
}

// reopenWindow begins the window again whenever a part of it has passed, until waiting is canceled.
func (w *permitWait) reopenWindow(waiting context.Context, now time.Time) {
	a := w.admission
	every := a.plan.window / pausesPerWindow
	for pause := a.plan.opened().Add(every).Sub(now); bound.Sleep(waiting, max(pause, firstRetry)); pause = every {
		w.record()
	}
}

// end must be called when the attempt has got its permits, or has failed to.
func (w *permitWait) end() {
	if w.began == 0 {
		return
	}
	if w.stop != nil {
		w.stop()
	}
	a := w.admission
	a.plan.queued = clock.Now().Sub(w.began)
	if a.repeater.isStopping() {
		w.record()
	}
}

// record begins the window again.
func (w *permitWait) record() {
	a := w.admission

	// The stop replaces the waived tick of a new job. Without another record, a process that starts now would owe nothing.
	if a.record.last.IsZero() {
		a.job.recordFailure(w.ctx, a.record, attempted)
	}
	a.recordStop(w.ctx)
}
