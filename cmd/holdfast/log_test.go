package main

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// waitOn returns what a call of run or lead prints in its first minute, if the servers follow rule for so long.
func waitOn(s *site, line string, rule faultproxy.Rule, outage time.Duration) string {
	for n, addr := range s.addrs {
		proxy := s.network.NewProxy(s.T, addr)
		time.AfterFunc(outage, proxy.Inject(rule).Remove)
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
	refuseWrites := faultproxy.Rule{Match: faultproxy.AnyOf("SET", "EVAL", "EVALSHA"), Do: faultproxy.Refuse("READONLY a replica")}
	for name, c := range map[string]struct {
		rule   faultproxy.Rule
		outage time.Duration
		want   string // the only line
	}{
		"replica":        {refuseWrites, time.Hour, "READONLY"},
		"short failover": {refuseWrites, 4 * time.Second, ""},
		"PING fails too": {faultproxy.Rule{Match: faultproxy.AnyOf("PING", "SET", "EVAL", "EVALSHA"), Do: faultproxy.Refuse("LOADING wait")}, time.Hour, "LOADING"},
		"frozen":         {faultproxy.Rule{Do: faultproxy.Hang()}, time.Hour, "still waiting"},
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

// One server of three is down, which PING has reported. That does not explain why the others refuse the lock.
func TestFailureIsPrintedBesideADeadMinority(t *testing.T) {
	var stderr bytes.Buffer
	report := waitReport{i: newInvocation(nil, nil, &stderr)}
	report.pinged(pingResult{note: "a is down"})
	report.attemptsFail("OOM")
	if want := "holdfast: still waiting: a is down\nholdfast: still waiting: OOM\n"; stderr.String() != want {
		t.Errorf("got %q", stderr.String())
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
