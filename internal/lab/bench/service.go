package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// zipfExponent makes the most popular of 100 keys receive 23 % of the requests.
const zipfExponent = 1.1

// measureService runs the instances of a service, whose requests each take one lock.
func measureService(t *trial, j job) figures {
	instances := slices.Repeat([]job{j}, j.processes)
	for i := range instances {
		instances[i].Instance = i
	}
	reports, used := t.run(instances...)
	f := cycleFigures(reports, false, j.Duration, used)
	f[figKeys], f[figOverlaps] = float64(t.keys()), float64(overlapsOfEachKey(reports))
	return f
}

// overlapsOfEachKey returns the sum of [history.overlaps] over all keys.
func overlapsOfEachKey(reports []*report) (n int) {
	byKey := map[string][]workerReport{}
	for _, r := range reports {
		for _, w := range r.Workers {
			byKey[w.Key] = append(byKey[w.Key], w)
		}
	}
	for _, workers := range byKey {
		n += newHistory([]*report{{Workers: workers}}).overlaps()
	}
	return n
}

// request is the arrival of one request at an instance.
type request struct {
	at  time.Duration // after the start
	key string
}

// requests returns those of one instance: a Poisson process, with keys by Zipf's law.
// They are the same for all subjects of a round.
func (j job) requests() (all []request) {
	random := rand.New(rand.NewPCG(uint64(j.Round), uint64(j.Instance)))
	keys := rand.NewZipf(random, zipfExponent, 1, uint64(j.Keys-1))
	for at := time.Duration(0); ; {
		at += time.Duration(random.ExpFloat64() * float64(j.Interval))
		if at >= j.Duration {
			return all
		}
		all = append(all, request{at, fmt.Sprint("bench:", keys.Uint64())})
	}
}

// runService is the job of one instance. Each request has a goroutine, so a slow subject does not delay
// later arrivals.
func runService(j job) *report {
	const connections = 16 // that are open before the first request
	s, requests := j.open(connections), j.requests()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	start := ready()
	sent, cpu, objects := s.wire.sent.Load(), cpuTime(), mallocs()

	workers := make([]worker, len(requests))
	var running sync.WaitGroup
	for i, req := range requests {
		sleepUntil(start + int64(req.at))
		workers[i] = worker{s: s.subject, j: j, key: req.key}
		running.Go(func() { workers[i].cycle(ctx) }) // ended by ctx, or by the job's limit
	}
	defer time.AfterFunc(stuckLimit, cancel).Stop()
	running.Wait()

	r := &report{CPU: cpuTime() - cpu, Mallocs: mallocs() - objects}
	for i := range workers {
		r.add(&workers[i])
	}
	r.Goroutines = s.shut()
	r.Sent = s.wire.sent.Load() - sent
	return r
}
