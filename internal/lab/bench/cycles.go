package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"time"
)

const (
	stuckLimit   = 5 * time.Second // for a call to come back after the end of the run
	failurePause = time.Millisecond
)

// measureCycles lets workers, in one process or several, acquire and release over and over.
func measureCycles(t *trial, j job) figures {
	reports, used := t.run(slices.Repeat([]job{j}, max(1, j.processes))...)
	f := cycleFigures(reports, j.Shared, j.Duration, used)
	f[figKeys] = float64(t.keys())
	return f
}

// event is one cycle: asked for the lock, had it, began to give it back, was through.
type event struct {
	Begin, Got, Gone, Back int64
	Reads                  bool
}

// workerReport is what one worker did.
type workerReport struct {
	Key    string
	Events []event
	Cut    int64 // length of the wait that the end of the run cut off, in ns; 0: none
}

// worker takes and gives back one lock over and over.
type worker struct {
	s   subject
	j   job
	key string

	events   []event
	cut      int64
	failures int
	failure  string
}

// run goes on until end. ctx ends at that time, too, and with it the last wait.
func (w *worker) run(ctx context.Context, end int64) {
	for now() < end {
		w.cycle(ctx)
		if w.j.Pause > 0 {
			time.Sleep(w.j.Pause/2 + rand.N(w.j.Pause))
		}
	}
	w.events = slices.DeleteFunc(w.events, func(e event) bool { return e.Gone > end })
}

// cycle takes the lock, holds it and gives it back, and records how that went.
func (w *worker) cycle(ctx context.Context) {
	e := event{Reads: rand.Float64() < w.j.Readers, Begin: now()}
	h, err := w.take(ctx, e.Reads)
	e.Got = now()
	if err != nil && ctx.Err() != nil {
		w.cut = e.Got - e.Begin
		return
	}
	if err != nil {
		w.fail(err)
		return
	}
	if w.j.Hold > 0 {
		time.Sleep(w.j.Hold)
	}
	e.Gone = now()
	if err := h.release(); err != nil && ctx.Err() == nil {
		w.fail(err)
	}
	e.Back = now()
	w.events = append(w.events, e)
}

func (r *report) add(w *worker) {
	r.Workers = append(r.Workers, workerReport{Key: w.key, Events: w.events, Cut: w.cut})
	r.Failures += w.failures
	r.Failure = cmp.Or(w.failure, r.Failure)
}

func (w *worker) fail(err error) {
	w.failures++
	w.failure = err.Error()
	time.Sleep(failurePause) // a subject that refuses at once is not asked without pause
}

// runCycles is the job of one process with any number of workers.
func runCycles(j job) *report {
	s := j.open(min(j.Workers, 64))
	workers := make([]*worker, j.Workers)
	for i := range workers {
		key := "bench"
		if !j.Shared {
			key = fmt.Sprint("bench:", i)
		}
		workers[i] = &worker{s: s.subject, j: j, key: key, events: make([]event, 0, min(1<<12, 1<<18/j.Workers))}
	}
	runtime.GC()
	return runWorkers(s, j, workers, ready())
}

func runWorkers(s *opened, j job, workers []*worker, start int64) *report {
	// Without a deadline: some subjects would make the lease shorter for one.
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	end := start + int64(j.Duration)
	sent, cpu, objects := s.wire.sent.Load(), cpuTime(), mallocs()
	done := make(chan *worker, len(workers))
	for _, w := range workers {
		go func() { // ended by ctx; at the latest with this process
			w.run(ctx, end)
			done <- w
		}()
	}
	sleepUntil(end)
	cancel()
	r := &report{}
	stuck := time.After(stuckLimit)
collect:
	for range workers {
		select {
		case w := <-done:
			r.add(w)
		case <-stuck:
			r.Stuck = len(workers) - len(r.Workers)
			break collect
		}
	}
	r.CPU, r.Mallocs = cpuTime()-cpu, mallocs()-objects
	r.Goroutines = max(0, s.shut()-r.Stuck) // the stuck ones are ours
	r.Sent = s.wire.sent.Load() - sent
	return r
}
