package main

import (
	"fmt"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast/internal/lab/harness"
)

func measureSilent(t *trial, j job) figures {
	t.prepare(j)
	ends := expiries(t, j.Keys, j.TTL)
	t.servers[0].Stop()
	return silentFigures(ends, t.step()[0].Times)
}

// runSilent is the job that holds locks while the server falls silent. Times holds when
// the holder of each was told; 0 if it was not within Duration.
func runSilent(j job) *report {
	s := j.open(0)
	locks := make([]kept, j.Keys)
	takeMany(s, locks)
	r := &report{Times: make([]int64, j.Keys)}
	over := make(chan struct{})
	var wg sync.WaitGroup
	for i, k := range locks {
		wg.Go(func() { // ended by over
			select {
			case <-k.lost():
				r.Times[i] = now()
			case <-over:
			}
		})
	}
	ready()
	time.AfterFunc(j.Duration, func() { close(over) })
	wg.Wait()
	return r // nothing is given back: the server does not answer
}

// expiries waits until no lock is about to be renewed, and returns when their keys end,
// in the order of their numbers.
func expiries(t *trial, n int, ttl time.Duration) []int64 {
	// All subjects renew at a third or a half of the TTL: no renewal is due while more
	// than seven tenths are left.
	const least, most = 70, 85
	keys := lockKeys(t, n)
	for deadline := time.Now().Add(4 * ttl); time.Now().Before(deadline); time.Sleep(ttl / 100) {
		pipe := t.servers[0].Admin().Pipeline()
		answers := make([]*redis.DurationCmd, n)
		for i := range answers {
			answers[i] = pipe.PTTL(t.Context(), keys[i])
		}
		asked := now()
		_, err := pipe.Exec(t.Context())
		harness.Must(t, err)
		fit := true
		ends := make([]int64, n)
		for i, a := range answers {
			percent := 100 * a.Val() / ttl
			fit = fit && percent >= least && percent <= most
			ends[i] = asked + int64(a.Val())
		}
		if fit {
			return ends
		}
	}
	t.Fatal("the locks are renewed at no common time")
	return nil
}

// lockKeys returns the keys of the locks on the server. Subjects may put something
// before a lock's name.
func lockKeys(t *trial, n int) (keys []string) {
	for i := range n {
		found, err := t.servers[0].Admin().Keys(t.Context(), fmt.Sprint("*bench:", i)).Result()
		harness.Must(t, err)
		if len(found) == 0 {
			t.Fatalf("no key of lock %d", i)
		}
		keys = append(keys, found[0])
	}
	return keys
}

// silentFigures makes the figures of the times at which the keys ended and their holders
// were told; 0: not within the time.
func silentFigures(ends, told []int64) figures {
	var late []float64
	untold := 0
	for i, end := range ends {
		if told[i] == 0 {
			untold++
			continue
		}
		late = append(late, millis(told[i]-end))
	}
	return figures{
		figToldFirst: percentile(late, 0), figToldMedian: percentile(late, 50), figToldLast: percentile(late, 100),
		figUntold: float64(untold),
	}
}
