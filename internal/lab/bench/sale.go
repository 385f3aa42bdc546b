package main

import (
	"cmp"
	"context"
	"fmt"
	"time"
)

// This file measures a flash sale: a rush in which several requests arrive within each round trip to Redis.

// sale is one such workload.
type sale struct {
	rate            int // of requests, in a second
	roundTrip, work time.Duration
	goal            float64 // as a percentage of the requests that the key can serve
}

var sales = []sale{
	{rate: 400, roundTrip: 20 * time.Millisecond, work: 50 * time.Millisecond, goal: 90},
	{rate: 800, roundTrip: 2 * time.Millisecond, work: 20 * time.Millisecond, goal: 88},
}

func (s sale) id() string { return fmt.Sprint("rush-sale-", s.rate) }

// pollingPoolSize is enough for all polls in flight. With the default, a release would wait behind them for a connection.
const pollingPoolSize = 200

// saleSubjects returns the polling peers, which wait for shortWait, and holdfast with and without a limit on its waiters.
func saleSubjects() (all []description) {
	for _, peer := range named("redislock", "redsync") {
		open := peer.open
		peer.open = func(s settings) (subject, error) {
			s.poolSize = pollingPoolSize
			opened, err := open(s)
			return impatientSubject{opened}, err
		}
		all = append(all, peer)
	}
	for _, d := range rushSubjects(1) {
		if d.name == "holdfast" || d.name == onlyShortWait {
			all = append(all, d)
		}
	}
	return all
}

// impatientSubject limits the wait of a library whose locks outlive the context that has acquired them.
type impatientSubject struct{ subject }

func (s impatientSubject) acquire(ctx context.Context, key string) (hold, error) {
	ctx, cancel := context.WithTimeout(ctx, shortWait)
	defer cancel()
	return s.subject.acquire(ctx, key)
}

func saleTargets() (all []target) {
	for _, s := range sales {
		all = append(all, target{s.id(), figServed, "", atLeast, s.goal})
	}
	return all
}

// selling returns the workloads. Each has one round, as a rush has.
func (sc scale) selling() (all []workload) {
	const instances = 2
	for _, s := range sales {
		rate := min(s.rate, cmp.Or(sc.maxSaleRate, s.rate))
		all = append(all, workload{
			id: s.id(), title: fmt.Sprintf("%d requests a second for one key, a round trip of %v, work of %v", rate, s.roundTrip, s.work),
			rows: []figure{figServed}, subjects: saleSubjects(), rounds: 1, measure: rush{servers: 1}.measure,
			job: job{
				Kind: "sale", processes: instances, roundTrip: s.roundTrip, Keys: 1, Hold: s.work,
				Interval: instances * time.Second / time.Duration(rate), WarmUp: sc.serving / 2, Duration: sc.serving/2 + sc.serving,
			},
		})
	}
	return all
}
