package main

import (
	"context"
	"fmt"
	"time"
)

// distance is the round trip to the far servers of a majority lock.
const distance = 30 * time.Millisecond

// fault is what is wrong with some of the servers of a majority lock.
type fault struct {
	id, title string
	far       int // so many are distant
	hanging   int // so many take what is sent and do not answer
	killed    int
	alone     bool // one server is asked for locks, to compare with
}

const majorityServers = 5

var faults = []fault{
	{id: "alone", title: "1 of them alone", alone: true},
	{id: "healthy", title: "all well"},
	{id: "far", title: "2 of them 30 ms away", far: 2},
	{id: "hanging", title: "1 of them silent", hanging: 1},
	{id: "killed", title: "2 of them killed", killed: 2},
}

// runMajority is the job that takes one lock after the other, each on a key of its own.
// Times holds the lengths of acquisition and release by turns.
func runMajority(j job) *report {
	s := j.open(1)
	start := ready()
	r := &report{}
	spent := make(chan time.Duration)
	failed := make(chan error)
	go cycleMajority(s, start+int64(j.Duration), spent, failed)
	limit := time.NewTimer(j.CallLimit)
	defer limit.Stop()
	for over := false; !over; limit.Reset(j.CallLimit) {
		select {
		case d, ok := <-spent:
			if over = !ok; ok {
				r.Times = append(r.Times, int64(d))
			}
		case err := <-failed:
			r.fail(err)
		case <-limit.C:
			r.Stuck, over = 1, true
		}
	}
	ready()
	r.Goroutines = max(0, s.shut()-r.Stuck) // the stuck one is ours
	return r
}

// cycleMajority goes on until end, or with this process.
func cycleMajority(s subject, end int64, spent chan<- time.Duration, failed chan<- error) {
	defer close(spent)
	for i := 0; now() < end; i++ {
		begin := now()
		h, err := s.acquire(context.Background(), fmt.Sprint("bench:", i))
		if err != nil {
			failed <- fmt.Errorf("acquisition: %w", err)
			continue
		}
		spent <- time.Duration(now() - begin)
		begin = now()
		err = h.release()
		spent <- time.Duration(now() - begin)
		if err != nil {
			failed <- fmt.Errorf("release: %w", err)
		}
	}
}

// measure runs one subject against five servers with the fault.
func (f fault) measure(t *trial, j job) figures {
	for i := 0; i < majorityServers && !f.alone; i++ {
		var roundTrip time.Duration
		if i < f.far {
			roundTrip = distance
		}
		t.addServer(roundTrip)
	}
	t.prepare(j)
	alive := len(t.servers) - f.killed
	for _, s := range t.servers[alive:] {
		s.Kill()
	}
	hanging := t.servers[alive-f.hanging : alive]
	for _, s := range hanging {
		s.Stop()
	}
	t.step() // the cycles
	for _, s := range hanging {
		s.Cont()
		time.Sleep(time.Second) // in which the subject can clean up there
	}
	reports := t.step() // the subject closes
	return majorityFigures(reports[0], orphans(t))
}

// orphans returns how many keys are left when all that is under way has arrived.
func orphans(t *trial) (keys int64) {
	for range 4 { // a busy machine needs longer for it
		time.Sleep(10 * distance)
		if keys = t.keys(); keys == 0 {
			break
		}
	}
	return keys
}

func majorityFigures(r *report, keys int64) figures {
	var acquire, release []float64
	for i, d := range r.Times {
		if i%2 == 0 {
			acquire = append(acquire, millis(d))
		} else {
			release = append(release, millis(d))
		}
	}
	return figures{
		figCycles:     float64(len(release)),
		figAcquireP50: percentile(acquire, 50), figAcquireP99: percentile(acquire, 99),
		figReleaseP50: percentile(release, 50), figReleaseP99: percentile(release, 99),
		figFailures: float64(r.Failures), figStuck: float64(r.Stuck),
		figKeys: float64(keys), figGoroutines: float64(r.Goroutines),
	}
}
