package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"time"
)

const (
	takers    = 32               // goroutines that take many locks
	takeLimit = 20 * time.Second // for taking them all
)

// measureHeld measures what locks, and waiters for the first of them, cost while nothing happens.
func measureHeld(t *trial, j job) figures {
	reports, used := t.run(j)
	return heldFigures(reports[0], j.Keys, j.Duration, t.keys(), used)
}

// takeMany fills locks. Their contexts have no end: it would be part of what a lock costs.
func takeMany(s subject, locks []kept) {
	defer time.AfterFunc(takeLimit, func() { exitOn(fmt.Errorf("%d locks were not to be had within %v", len(locks), takeLimit)) }).Stop()
	exitOn(parallel(takers, len(locks), func(i int) (err error) {
		locks[i], err = s.keep(context.Background(), fmt.Sprint("bench:", i))
		return err
	}))
}

// startWaiters lets j.Workers goroutines of a second client wait for the first lock, and gives
// them time to join its queue. A wait that ends spoils the measurement, and ends the process.
func startWaiters(j job) {
	s := j.open(1)
	for range j.Workers {
		go func() { // ends with this process
			_, err := s.acquire(context.Background(), "bench:0")
			exitOn(cmp.Or(err, errors.New("a waiter got a lock that is held")))
		}()
	}
	time.Sleep(j.Duration)
}

// memory returns the bytes of heap and stacks in use.
func memory() (heap, stack int64) {
	runtime.GC()
	runtime.GC() // what had a finalizer or was pooled goes with the second
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc), int64(m.StackInuse)
}

// runHeld is the job that holds many locks.
func runHeld(j job) *report {
	s := j.open(takers)
	locks := make([]kept, j.Keys)
	heap, stack := memory()
	goroutines := runtime.NumGoroutine()
	takeMany(s, locks)
	r := &report{}
	r.Heap, r.Stack = memory()
	r.Heap, r.Stack = r.Heap-heap, r.Stack-stack
	if j.Workers > 0 {
		startWaiters(j)
	}
	start := ready()
	cpu, sent := cpuTime(), s.wire.sent.Load()
	most := 0
	for end := start + int64(j.Duration); now() < end; time.Sleep(50 * time.Millisecond) {
		most = max(most, runtime.NumGoroutine()-goroutines)
	}
	r.CPU, r.Sent, r.Goroutines = cpuTime()-cpu, s.wire.sent.Load()-sent, most
	for _, k := range locks {
		select {
		case <-k.lost():
			r.Lost++
		default:
		}
	}
	return r // the locks end with their server
}

// heldFigures makes the figures of a run of length d with n locks. The server has left
// keys at the end, and used u meanwhile.
func heldFigures(r *report, n int, d time.Duration, keys int64, u usage) figures {
	return figures{
		// Whoever was not told counts too.
		figLost:        max(float64(r.Lost), float64(int64(n)-keys)),
		figCommandRate: float64(u.commands) / d.Seconds(),
		figSentRate:    float64(r.Sent) / d.Seconds(), figScriptedRate: float64(max(0, u.commands-r.Sent)) / d.Seconds(),
		figHeap: float64(r.Heap) / float64(n), figStack: float64(r.Stack) / float64(n),
		figHeldGoroutines: float64(r.Goroutines),
		figCPUShare:       100 * r.CPU.Seconds() / d.Seconds(), figServerCPUShare: 100 * u.cpu.Seconds() / d.Seconds(),
	}
}
