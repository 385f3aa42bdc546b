package main

import (
	"context"
	"math/rand/v2"
	"time"
)

const leaderKey = "bench:leader"

// lead waits until s leads, and then calls work. Subjects without elections take a lock and renew it.
func lead(s subject, work func()) error {
	if h, ok := s.(*holdfastSubject); ok {
		return h.locks.Lead(context.Background(), leaderKey, func(context.Context) error { work(); return nil })
	}
	k, err := s.keep(context.Background(), leaderKey)
	if err != nil {
		return err
	}
	work()
	return k.release()
}

// measureLeader starts a leader, and then its followers in another process. The leader ends after
// j.Duration and a random part of a pause of those that poll.
func measureLeader(t *trial, j job) figures {
	followers := j
	followers.Kind = "followers"
	t.prepare(j)
	t.prepare(followers)
	reports := t.step()
	ended, expires, next := reports[0].Times[0], reports[0].Times[1], reports[1].Times[0]
	if next < ended {
		t.Fatal("the leader was deposed before its end")
	}
	return figures{
		figNextLeader: millis(next - ended), figAfterLease: millis(next - expires),
		figSentRate: float64(reports[0].Sent+reports[1].Sent) / j.Duration.Seconds(),
	}
}

// runLeader reports when the leader has ended, and when its lease would have. With j.Dies the process
// exits without a release.
func runLeader(j job) *report {
	s := j.open(1)
	admin := goRedis(settings{wire: &wire{}}, j.Addrs[0])
	r := &report{}
	exitOn(lead(s.subject, func() {
		keys, err := admin.Keys(context.Background(), "*"+leaderKey).Result() // rueidislock has a prefix
		exitOn(err)
		r.Sent = sentDuring(j.Duration, s)
		time.Sleep(idleSpread + rand.N(idleSpread))
		left, err := admin.PTTL(context.Background(), keys[0]).Result()
		exitOn(err)
		if r.Times = []int64{now(), now() + int64(left)}; j.Dies {
			exitWith(r)
		}
	}))
	return r
}

// runFollowers reports when the first of j.Workers followers, each with a client of its own, began to lead.
func runFollowers(j job) *report {
	followers, first := make([]*opened, j.Workers), make(chan int64, j.Workers)
	for i := range followers {
		followers[i] = j.open(1)
	}
	for _, s := range followers {
		go func() { exitOn(lead(s.subject, func() { first <- now(); select {} })) }() // ends with this process
	}
	time.Sleep(max(j.Pause, j.Duration/4)) // their first attempts are not counted
	sent := sentDuring(j.Duration, followers...)
	return &report{Sent: sent, Times: []int64{<-first}}
}

// sentDuring waits for the start of the measurement, and counts the commands of the next d.
func sentDuring(d time.Duration, all ...*opened) (sent int64) {
	start := ready()
	for _, s := range all {
		sent -= s.wire.sent.Load()
	}
	sleepUntil(start + int64(d))
	for _, s := range all {
		sent += s.wire.sent.Load()
	}
	return sent
}
