package main

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/connect"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
	"github.com/holdfast-go/holdfast/internal/refusal"
	"github.com/holdfast-go/holdfast/redlock"
)

// waitOn returns what a call of run or lead prints in its first minute, if the servers follow rule for so long.
func waitOn(s *site, line string, rule faultproxy.Rule, outage time.Duration) string {
	for n, addr := range s.addrs {
		proxy := s.network.NewProxy(s.T, addr)
		fault := proxy.Inject(rule)
		time.AfterFunc(outage, func() {
			fault.Remove()
			fault.Release()
		})
		s.addrs[n] = proxy.Addr()
	}
	i, _, stderr := s.invocation(line)
	r, err := i.newRunner("")
	must(s.T, err)
	defer r.close()
	_ = r.await(s.Context(), func(r *runner, ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		defer cancel()
		var opts []holdfast.Option
		if i.scheduled != nil {
			opts = append(opts, i.scheduled)
		}
		return r.locker.Do(ctx, "k", untilCanceled, opts...)
	})
	i.messages.flush()
	return stderr.String()
}

func TestWaitSaysOnceWhyItCannotEnd(t *testing.T) {
	everything := func([]string) bool { return true }
	refuseWrites := faultproxy.Rule{Match: faultproxy.AnyOf("SET", "EVAL", "EVALSHA"), Do: faultproxy.Refuse("READONLY a replica")}
	for name, c := range map[string]struct {
		rule   faultproxy.Rule
		outage time.Duration
		want   string // the only line
	}{
		"replica":        {refuseWrites, time.Hour, "READONLY"},
		"short failover": {refuseWrites, 4 * time.Second, ""},
		"PING fails too": {faultproxy.Rule{Match: faultproxy.AnyOf("PING", "SET", "EVAL", "EVALSHA"), Do: faultproxy.Refuse("LOADING wait")}, time.Hour, "LOADING"},
		"frozen":         {faultproxy.Rule{Match: everything, Do: faultproxy.Hang()}, time.Hour, "still waiting: 127.0.0.1:"},
		"paused writes":  {faultproxy.Rule{Do: faultproxy.Hang()}, time.Hour, "still waiting"},
		"stall":          {faultproxy.Rule{Match: everything, Do: faultproxy.HoldRequest()}, 6 * time.Second, ""},
	} {
		for _, flags := range []string{"--wait 1h", "--wait 1h --tick 1h", "--wait 1h --timeout 20s"} {
			t.Run(name+" "+flags, func(t *testing.T) {
				onSite(t, 1, func(s *site) {
					out := waitOn(s, "run k --quiet "+flags+" -- true", c.rule, c.outage)
					if strings.Count(out, "\n") != min(len(c.want), 1) || !strings.Contains(out, c.want) {
						s.Errorf("want %q, got:\n%s", c.want, out)
					}
				})
			})
		}
	}
}

// PING has reported one server of three. That does not explain the failures of others, but a holder may.
func TestFailureBesideADeadMinority(t *testing.T) {
	down, full := redlock.NodeError{Err: errors.New("refused")}, redlock.NodeError{Err: refusal.Reply("OOM")}
	held := redlock.NodeError{Err: &holdfast.HeldError{Key: "k"}}
	for _, c := range []struct {
		nodes   []redlock.NodeError
		printed bool
	}{
		{[]redlock.NodeError{down, full}, true},
		{[]redlock.NodeError{down, held}, false},
		{[]redlock.NodeError{full, held}, false},
		{[]redlock.NodeError{full, full, held}, true},
	} {
		var stderr bytes.Buffer
		ping := pingResult{note: "a is down"}
		report := waitReport{i: newInvocation(nil, nil, &stderr), lastPing: ping}
		report.i.targets = make([]connect.Target, 3)
		report.attemptsFail(&redlock.QuorumError{Needed: 2, Nodes: c.nodes})
		report.pinged(ping)
		if (stderr.Len() > 0) != c.printed {
			t.Errorf("%v: %q", c.nodes, stderr.String())
		}
	}
}

// A process that holds no locks must not report that a restart has lost none.
func TestReaderLogsNoCountsInAGracePeriod(t *testing.T) {
	t.Parallel()
	server := redistest.Start(t)
	restored := make(chan holdfast.PrimaryChange, 1)
	l, err := holdfast.New(server.Client(), holdfast.WithTTL(time.Hour), holdfast.WithRenewEvery(100*time.Millisecond),
		holdfast.WithLogger(slog.New(slog.DiscardHandler)), holdfast.WithObserver(holdfast.Observer{PrimaryChanged: func(c holdfast.PrimaryChange) { restored <- c }}))
	must(t, err)
	defer l.Close()
	lock, err := l.Acquire(t.Context(), "k")
	must(t, err)
	defer lock.Release()
	server.Restart()
	<-restored

	self, err := os.Executable() // The default logger belongs to the whole process.
	must(t, err)
	jobs := exec.CommandContext(t.Context(), self, "jobs", "k", "--timeout", "1m", "--url", server.Addr())
	jobs.Env = append(jobs.Environ(), "HOLDFAST_CHILD=holdfast")
	out, _ := jobs.CombinedOutput() // There is no such job, so the exit code does not matter.
	if !bytes.Contains(out, []byte("LATEST SUCCESS")) || bytes.Contains(out, []byte("WARN")) {
		t.Errorf("%s", out)
	}
}
