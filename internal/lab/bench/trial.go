package main

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast/internal/lab/harness"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// trial is one measurement. The servers, proxies and children that it starts end with it, and any
// failure ends it.
type trial struct {
	testing.TB

	servers    []*redistest.Server
	addrs      []string // by which children reach the servers
	masterName string   // of a Sentinel set
	children   []*harness.Child
	pids       []int // of servers and children
	remarks    []string
}

// addServer starts a server that is roundTrip away from the children.
func (t *trial) addServer(roundTrip time.Duration) {
	s := redistest.Start(t)
	addr := s.Addr()
	if roundTrip > 0 {
		addr = startDelayProxy(t, addr, roundTrip)
	}
	t.servers, t.addrs, t.pids = append(t.servers, s), append(t.addrs, addr), append(t.pids, s.PID())
}

// prepare starts a child for each job, and a server if there is none yet. It returns when all are ready.
func (t *trial) prepare(jobs ...job) {
	if len(t.addrs) == 0 {
		t.addTopology(jobs[0])
	}
	for _, j := range jobs {
		j.Addrs, j.TTL, j.Limit = t.addrs, cmp.Or(j.TTL, cycleTTL), cmp.Or(j.Limit, jobLimit)
		j.MasterName = t.masterName
		child := harness.Start(t, "job", j)
		t.children, t.pids = append(t.children, child), append(t.pids, child.PID())
	}
	t.collect(t.children[len(t.children)-len(jobs):])
}

// step lets all children go on at the same moment, and returns their next reports.
func (t *trial) step() []*report {
	start := now() + int64(20*time.Millisecond) // all hear of it before
	for _, child := range t.children {
		child.Send(start)
	}
	return t.collect(t.children)
}

// collect waits for a report of each child, and notes the failures that no figure shows.
func (t *trial) collect(children []*harness.Child) (reports []*report) {
	for _, child := range children {
		r := &report{}
		child.Receive(r, 2*jobLimit) // it ends itself before
		reports = append(reports, r)
		if r.Failures > 0 {
			t.remarks = append(t.remarks, fmt.Sprintf("%d calls failed, the last with %q", r.Failures, r.Failure))
		}
		if r.Stuck > 0 {
			t.remarks = append(t.remarks, fmt.Sprintf("%d calls were not back in time", r.Stuck))
		}
	}
	return reports
}

// run does jobs of one step on one server. It also returns what the step cost the server.
func (t *trial) run(jobs ...job) ([]*report, usage) {
	t.prepare(jobs...)
	before := t.usage()
	reports := t.step()
	after := t.usage()
	return reports, usage{after.commands - before.commands, after.cpu - before.cpu}
}

// usage is what a server has done so far.
type usage struct {
	commands int64 // sent ones and those run in scripts
	cpu      time.Duration
}

// adminCommands are those of this program itself.
var adminCommands = map[string]bool{"info": true, "dbsize": true, "keys": true, "pttl": true}

// usage asks all servers.
func (t *trial) usage() (u usage) {
	for _, s := range t.servers {
		for name, calls := range s.CommandStats() {
			if !adminCommands[name] {
				u.commands += calls
			}
		}
		u.cpu += serverCPUTime(t, s)
	}
	return u
}

// serverCPUTime returns the processor time that a server has used so far.
func serverCPUTime(t testing.TB, s *redistest.Server) (total time.Duration) {
	info := s.Admin().InfoMap(t.Context(), "cpu")
	for _, name := range []string{"used_cpu_sys", "used_cpu_user"} {
		used, err := time.ParseDuration(info.Item("CPU", name) + "s")
		harness.Must(t, cmp.Or(info.Err(), err))
		total += used
	}
	return total
}

// keys returns how many keys the servers have that were not killed.
func (t *trial) keys() (sum int64) {
	for _, s := range t.servers {
		if s.PID() != 0 {
			n, err := s.Admin().DBSize(t.Context()).Result()
			harness.Must(t, err)
			sum += n - int64(len(s.Admin().Keys(t.Context(), "*holdfast:primary*").Val())) // which does not grow with the locks
		}
	}
	return sum
}
