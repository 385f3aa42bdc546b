package main

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// scale says how long the workloads take.
type scale struct {
	rounds, longRounds int  // of short workloads, and of the others
	together           bool // all subjects at once: that spoils figures, and is for tests
	tries              int  // how often a measurement is begun that some failure or limit ends

	cycles              time.Duration // of one subject in one round
	serving             time.Duration // the same, of a service
	processes           int           // that contend
	wakeKeys, wakeSlots int
	maxSaleRate         int // It limits the requests of a sale in a second, unless it is 0.

	heldLocks, heapLocks, waiters int
	heldTTL, held, waiting        time.Duration

	silentTTL, silentWait time.Duration
	callLimit             time.Duration // of a call on a majority

	largeLimit, followers int
	crowded               time.Duration // of the large limit, whose sections are long
	leaderTTL, following  time.Duration
	settling              time.Duration // before followers are counted: a Locker checks its server for 15 s after a call
}

var (
	fullScale = scale{
		rounds: 5, longRounds: 3, tries: 2, cycles: time.Second, serving: 10 * time.Second, processes: 8, wakeKeys: 32, wakeSlots: 3,
		heldLocks: 10_000, heapLocks: 100_000, waiters: 10_000, heldTTL: 3 * time.Second, held: 9 * time.Second, waiting: 4 * time.Second,
		silentTTL: 3 * time.Second, silentWait: 30 * time.Second, callLimit: 30 * time.Second,
		largeLimit: 1000, crowded: 5 * time.Second, followers: 200, leaderTTL: 3 * time.Second, following: 20 * time.Second, settling: 17 * time.Second,
	}
	quickScale = scale{
		rounds: 1, longRounds: 1, tries: 2, cycles: 300 * time.Millisecond, serving: time.Second, processes: 8, wakeKeys: 32, wakeSlots: 1,
		heldLocks: 2_000, heapLocks: 100_000, waiters: 10_000, heldTTL: time.Second, held: 1500 * time.Millisecond, waiting: 2 * time.Second,
		silentTTL: time.Second, silentWait: 3 * time.Second, callLimit: 2 * time.Second,
		largeLimit: 1000, crowded: 3 * time.Second, followers: 200, leaderTTL: time.Second, following: 5 * time.Second, settling: 17 * time.Second,
	}
)

const (
	// cycleTTL is longer than any run of cycles, and no whole number of seconds, with which
	// go-redis would send EX instead of PX.
	cycleTTL   = 9500 * time.Millisecond
	defaultTTL = 30 * time.Second // holdfast's
	jobLimit   = 2 * time.Minute  // after which a child ends itself

	silentLocks = 10
)

// workload is one block of the table.
type workload struct {
	id, title string
	rows      []figure
	subjects  []description
	rounds    int
	together  bool // nobody needs the processor: all subjects at once
	job       job

	// measure runs the job of one subject. If it is nil, all alternate in one process.
	measure func(*trial, job) figures
}

// workloads returns all of them.
func (sc scale) workloads() []workload {
	const ms = time.Millisecond
	own, contending := named("holdfast"), fmt.Sprintf("%d processes, one key, section 1 ms", sc.processes)
	all := []workload{
		sc.alternating("one", "1 goroutine", subjects, false),
		sc.alternating("hook", "1 goroutine, a client with an empty hook", named("bare go-redis", "redislock", "redsync", "holdfast"), true),
		sc.cycling("many", "64 goroutines, keys of their own", job{Workers: 64}),
		sc.cycling("distant", "64 goroutines, keys of their own, round trip 1 ms", job{Workers: 64, roundTrip: ms}),
		sc.cycling("rivals", "16 goroutines, one key, section 0", job{Workers: 16, Shared: true}),
		sc.cycling("rivals-1ms", "16 goroutines, one key, section 1 ms", job{Workers: 16, Shared: true, Hold: ms}),
		sc.cycling("processes", contending, job{processes: sc.processes, Workers: 1, Shared: true, Hold: ms}),
		sc.cycling("processes-pause", contending+", pause 2.5–7.5 ms", job{processes: sc.processes, Workers: 1, Shared: true, Hold: ms, Pause: 5 * ms}),
		sc.service(), sc.waking(), sc.holding(),
		{
			id: "heap", title: fmt.Sprintf("%d locks held", sc.heapLocks), rows: []figure{figHeap, figLost}, subjects: own,
			measure: measureHeld, job: job{Kind: "held", TTL: defaultTTL, Keys: sc.heapLocks, Duration: ms},
		}, {
			id: "waiters", title: fmt.Sprintf("%d waiters of one process, one key", sc.waiters), rows: loadRows, subjects: own,
			measure: measureHeld, job: job{Kind: "held", TTL: defaultTTL, Keys: 1, Workers: sc.waiters, Duration: sc.waiting},
		}, {
			id: "silent", title: fmt.Sprintf("Redis silent, %d locks held, TTL %v", silentLocks, sc.silentTTL), rows: silentRows,
			subjects: named("redislock", "redsync", "rueidislock", "holdfast"), together: true,
			measure: measureSilent, job: job{Kind: "silent", TTL: sc.silentTTL, Keys: silentLocks, Duration: sc.silentWait},
		},
	}
	for _, f := range faults {
		w := workload{
			id: "majority-" + f.id, title: "5 independent servers, " + f.title, rows: majorityRows, subjects: majoritySubjects,
			measure: f.measure, job: job{Kind: "majority", Duration: sc.cycles, CallLimit: sc.callLimit},
		}
		if f.alone {
			w.subjects = named("bare go-redis", "redsync", "holdfast")
		}
		all = append(all, w)
	}
	all = append(all, sc.handingOver())
	return slices.Concat(all, sc.handling(), sc.busyMajority(), sc.rushing(), sc.selling(), sc.kinds(), sc.topologies())
}

func (sc scale) waking() workload {
	return workload{
		id: "wake", title: "a waiter in another process, after 300 to 400 ms", rows: wakeRows, subjects: subjects,
		measure: measureWake, job: job{Kind: "wake", Keys: sc.wakeKeys, Slots: sc.wakeSlots},
	}
}

func (sc scale) holding() workload {
	return workload{
		id: "held", title: fmt.Sprintf("%d locks held for %v, TTL %v", sc.heldLocks, sc.held, sc.heldTTL), rows: heldRows,
		// On rueidis the buffers of connections that come and go would outweigh the locks.
		subjects: slices.DeleteFunc(slices.Clone(subjects), func(d description) bool { return d.name == onRueidis }),
		measure:  measureHeld, job: job{Kind: "held", TTL: sc.heldTTL, Keys: sc.heldLocks, Duration: sc.held},
	}
}

func (sc scale) service() workload {
	const ms = time.Millisecond
	return workload{
		id: "service", title: "4 instances, 200 requests a second, 100 keys by Zipf's law, section 10 ms, round trip 2 ms",
		rows: serviceRows, subjects: serviceSubjects, rounds: sc.rounds, measure: measureService,
		job: job{
			Kind: "service", processes: 4, Interval: 20 * ms, Keys: 100, Hold: 10 * ms, roundTrip: 2 * ms,
			TTL: 2*sc.serving + cycleTTL, Duration: sc.serving,
		},
	}
}

// kinds returns the workloads of limits, readers and leaders.
func (sc scale) kinds() []workload {
	const ms = time.Millisecond
	list, crowd := named("bare go-redis", "redsync", "rueidislock", "holdfast"), sc.largeLimit*6/5
	group := func(id, title string, j job, more ...figure) workload {
		j.Shared = true
		w := sc.cycling(id, title, j)
		w.subjects, w.rows = list, slices.Concat(groupRows, more)
		return w
	}
	election := func(id, title string, j job, rows ...figure) workload {
		j.Kind, title = "leader", fmt.Sprintf("%s, %d followers, TTL %v", title, j.Workers, j.TTL)
		return workload{id: id, title: title, rows: rows, subjects: list, job: j, measure: measureLeader}
	}
	return []workload{
		group("limit", "64 goroutines, limit 16, section 1 ms", job{Workers: 64, Places: 16, Hold: ms}),
		group("limit-large", fmt.Sprintf("%d goroutines, limit %d, section 200 ms", crowd, sc.largeLimit),
			job{Workers: crowd, Places: sc.largeLimit, Hold: 200 * ms, Duration: sc.crowded}),
		group("readers", "64 goroutines, 95 % readers, section 1 ms", job{Workers: 64, Readers: 0.95, Hold: ms}, figOverlaps),
		election("leader-ends", "a leader ends in order", job{Workers: 2, TTL: defaultTTL, Duration: idleWait}, figNextLeader),
		election("leader-dies", "a leader dies", job{Workers: 2, TTL: sc.leaderTTL, Duration: idleWait, Dies: true}, figNextLeader, figAfterLease),
		election("leader-followers", fmt.Sprint("a leader works for ", sc.following),
			job{Workers: sc.followers, TTL: defaultTTL, Duration: sc.following, Pause: sc.settling}, figSentRate, figNextLeader),
	}
}

func (sc scale) alternating(id, title string, list []description, hook bool) workload {
	return workload{
		id: id, title: title, rows: alternateRows, subjects: list, rounds: sc.rounds,
		job: job{Kind: "alternate", Hook: hook, Duration: sc.cycles},
	}
}

func (sc scale) cycling(id, title string, j job) workload {
	j.Kind, j.Duration = "cycles", cmp.Or(j.Duration, sc.cycles)
	w := workload{id: id, title: title, rows: ownRows, subjects: subjects, rounds: sc.rounds, job: j, measure: measureCycles}
	if j.Shared {
		w.rows = sharedRows
	}
	return w
}
