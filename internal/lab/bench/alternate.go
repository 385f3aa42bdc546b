package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"
)

// turnCycles is how many cycles a subject makes before the next has its turn.
const turnCycles = 100

// runAlternate is the job in which one goroutine uses all subjects in turns of some milliseconds.
// A round trip depends on where the kernel has put client and server, by a factor that hides
// the differences between libraries, so a process and a server for each subject will not do.
func runAlternate(j job) *report {
	all := make([]turns, len(j.Subjects))
	for i, name := range j.Subjects {
		j.Subject = name
		s := j.open(1)
		all[i] = turns{s: s, key: fmt.Sprint("bench:", i)}
	}
	r := &report{Figures: map[string]figures{}}
	ready()
	for end := now() + int64(j.Duration)*int64(len(all)); now() < end; {
		for _, i := range rand.Perm(len(all)) {
			if err := all[i].take(); err != nil {
				r.fail(fmt.Errorf("%s: %w", j.Subjects[i], err))
			}
		}
	}
	for i, t := range all {
		if len(t.mallocs) == 0 {
			continue
		}
		n := float64(len(t.micros))
		r.Figures[j.Subjects[i]] = figures{
			figCycleMean: float64(t.total) / 1e3 / n, figCycleP50: percentile(t.micros, 50), figCycleP99: percentile(t.micros, 99),
			figSent: float64(t.sent) / n, figMallocs: median(t.mallocs),
		}
	}
	return r
}

// turns records the turns of one subject.
type turns struct {
	s       *opened
	key     string
	sent    int64     // commands
	total   int64     // ns
	micros  []float64 // of each cycle
	mallocs []float64 // per cycle, of each turn
}

func (t *turns) take() error {
	ctx, cancel := context.WithCancel(context.Background()) // it can end, as that of a request
	defer cancel()
	defer time.AfterFunc(stuckLimit, cancel).Stop()
	if err := cycle(ctx, t.s, t.key); err != nil { // not measured: it pays for the switch, and for the new context
		return err
	}
	t.micros = slices.Grow(t.micros, turnCycles)
	before, sent := mallocs(), t.s.wire.sent.Load()
	for range turnCycles {
		begin := now()
		if err := cycle(ctx, t.s, t.key); err != nil {
			return err
		}
		took := now() - begin
		t.total, t.micros = t.total+took, append(t.micros, float64(took)/1e3)
	}
	t.sent += t.s.wire.sent.Load() - sent
	t.mallocs = append(t.mallocs, float64(mallocs()-before)/turnCycles)
	return nil
}

// sliceTime is how long the workers of one subject run before the next subject has its turn.
const sliceTime = 200 * time.Millisecond

// runSlices is runAlternate for many goroutines. A subject's rate is the median of its slices.
func runSlices(j job) *report {
	all, rates := make([]*opened, len(j.Subjects)), make([][]float64, len(j.Subjects))
	for i, name := range j.Subjects {
		j.Subject = name
		all[i] = j.open(j.Workers)
	}
	r := &report{Figures: map[string]figures{}}
	ready()
	for range max(1, int(j.Duration/sliceTime)) {
		for _, i := range rand.Perm(len(all)) {
			rate, err := slice(all[i], j.Workers)
			if err != nil {
				r.fail(fmt.Errorf("%s: %w", j.Subjects[i], err))
			}
			rates[i] = append(rates[i], rate)
		}
	}
	for i, name := range j.Subjects {
		r.Figures[name] = figures{figRate: median(rates[i])}
	}
	return r
}

// slice returns how many cycles a second the workers make, each on a key of its own.
func slice(s subject, workers int) (rate float64, err error) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer time.AfterFunc(stuckLimit, cancel).Stop()
	var cycles atomic.Int64
	begin := now()
	err = parallel(workers, workers, func(i int) error {
		key := fmt.Sprint("bench:", i)
		for now() < begin+int64(sliceTime) {
			if err := cycle(ctx, s, key); err != nil {
				return err
			}
			cycles.Add(1)
		}
		return nil
	})
	return float64(cycles.Load()) / time.Duration(now()-begin).Seconds(), err
}
