package alerts_test

// These stories have several processes or services. Like all stories, they run on virtual time.

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestIncidentsAreNotHidden(t *testing.T) {
	tellAll(t, map[string]func(*story){
		"by clients that hang up": func(s *story) {
			s.serve(10*time.Second, time.Second)
			s.quietFor(5)
			s.server.Hang()
			s.after(8, "LocksUnavailable")
			s.server.Answer()
			s.after(5)
		},
		"by rare calls": func(s *story) {
			s.serve(5*time.Minute, time.Minute)
			s.quietFor(20)
			s.server.Refuse(errFailed)
			s.after(35, "LocksUnavailable")
			s.server.Answer()
			s.after(6)
		},
		"by the late calls of a batch": func(s *story) {
			s.runBatches(time.Minute)
			s.quietFor(5)
			s.server.Hang()
			s.after(10, "LocksUnavailable")
			s.server.Answer()
			s.after(5)
		},
		"by the late calls of a rare batch": func(s *story) {
			s.runBatches(5 * time.Minute)
			s.quietFor(20)
			s.server.Hang()
			s.after(35, "LocksUnavailable")
			s.server.Answer()
			s.after(6)
		},
		"by another job after a deploy": func(s *story) {
			s.runDaily("cron:backup", fail)
			s.after(2)
			s.stop()
			s.start("shop").runDaily("cron:sync", nothing)
			s.after(20, "JobOverdue cron:backup")
		},
		"by another election": func(s *story) {
			s.lead("leader:a", stay)
			s.lead("leader:b", fail)
			s.after(4, "NoLeader leader:b")
		},
		"by another service": func(s *story) {
			billing := s.start("billing")
			billing.lead("outbox", stay)
			billing.runDaily("report", nothing)
			s.lead("outbox", fail)
			s.runDaily("report", fail)
			s.after(20, "NoLeader outbox", "JobOverdue report")
		},
		"by an exporter without keys": func(s *story) {
			s.keyless = true
			s.lead("leader:a", fail)
			s.runDaily("cron:backup", fail)
			s.after(20, "NoLeader", "JobOverdue")
		},
		"by too many keys": func(s *story) {
			for i := range 100 {
				s.runDaily(fmt.Sprint("cron:", i), nothing)
			}
			s.after(1)
			s.lead("leader:a", fail)
			s.runDaily("report", fail)
			s.after(20, "NoLeader", "JobOverdue")
		},
	})
}

func TestNoFalseAlarm(t *testing.T) {
	tellAll(t, map[string]func(*story){
		"on a day with deploys and failovers": func(s *story) {
			running := s.process
			for range 3 {
				next := s.start("shop")
				next.lead("leader:a", stay)
				next.lead("leader:b", stay)
				next.runDaily("cron:backup", nothing)
				next.serve(30*time.Second, 5*time.Second)
				s.quietFor(2)
				running.stop()
				running = next
				s.quietFor(10)
				s.server.Refuse(errFailed)
				time.AfterFunc(time.Minute, s.server.Answer)
				s.quietFor(45)
			}
		},
		"when two rare calls fail an hour apart": func(s *story) {
			s.serve(10*time.Minute, time.Minute)
			for range 2 {
				s.quietFor(9)
				s.server.Refuse(errFailed)
				time.AfterFunc(90*time.Second, s.server.Answer)
				s.quietFor(51)
			}
		},
		"when a batch runs out of time": func(s *story) {
			s.runBatches(time.Minute)
			s.quietFor(30)
		},
		"on a busy key": func(s *story) {
			s.hold("order:1")
			s.start("shop").serve(10*time.Second, 5*time.Second)
			s.start("shop").serve(10*time.Second, time.Minute)
			s.quietFor(20)
		},
		"after failed scrapes": func(s *story) {
			s.hold("order:1")
			s.server.Hang()
			time.AfterFunc(22*time.Second, s.server.Answer)
			s.after(1, "LeaseNearlyExpired")
			require.True(s.t, s.server.Lose("shop:order:1"))
			s.after(1, "LeaseNearlyExpired", "LockLost")
			s.unreachable = true
			s.after(1, "LeaseNearlyExpired", "LockLost")
			s.unreachable = false
			s.after(4)
			for _, gap := range []int{1, 30} {
				s.unreachable = true
				s.quietFor(gap)
				s.unreachable = false
				s.quietFor(10)
			}
		},
		"while an exporter without keys does the work": func(s *story) {
			s.keyless = true
			newer := s.start("shop")
			for _, p := range []*process{s.process, newer} {
				p.lead("leader:a", stay)
				p.runDaily("cron:backup", work)
			}
			s.quietFor(30)
			s.stop()
			s.quietFor(30)
		},
		"after a rollback": func(s *story) {
			s.runDaily("cron:backup", fail)
			s.quietFor(2)
			s.keyless = true
			s.runDaily("cron:backup", nothing)
			s.quietFor(30)
		},
		"when replicas report different keys": func(s *story) {
			for i := range 101 {
				s.lead(fmt.Sprint("shard:", i), stay)
			}
			s.start("shop").lead("shard:100", stay)
			s.quietFor(5)
		},
	})
}
