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

	"github.com/redis/go-redis/v9"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/cmd/holdfast/internal/connect"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/redistest"
)

// waitOn returns what a call of run prints in its first minute, if each server follows its rule for the time of the outage.
func waitOn(s *site, line string, outage time.Duration, rules ...faultproxy.Rule) string {
	for n, rule := range rules {
		proxy := s.network.NewProxy(s.T, s.addrs[n])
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

func everything([]string) bool { return true }

var (
	refuseWrites = faultproxy.Rule{Match: faultproxy.AnyOf("SET", "EVAL", "EVALSHA"), Do: faultproxy.Refuse("READONLY a replica")}
	frozen       = faultproxy.Rule{Match: everything, Do: faultproxy.Hang()}
)

func TestWaitSaysOnceWhyItCannotEnd(t *testing.T) {
	for name, c := range map[string]struct {
		rule   faultproxy.Rule
		outage time.Duration
		want   string // the only line
	}{
		"replica":        {refuseWrites, time.Hour, "READONLY"},
		"short failover": {refuseWrites, 4 * time.Second, ""},
		"PING fails too": {faultproxy.Rule{Match: faultproxy.AnyOf("PING", "SET", "EVAL", "EVALSHA"), Do: faultproxy.Refuse("LOADING wait")}, time.Hour, "LOADING"},
		"frozen":         {frozen, time.Hour, "still waiting: 127.0.0.1:"},
		"paused writes":  {faultproxy.Rule{Do: faultproxy.Hang()}, time.Hour, "still waiting"},
		"stall":          {faultproxy.Rule{Match: everything, Do: faultproxy.HoldRequest()}, 6 * time.Second, ""},
	} {
		for _, flags := range []string{"--wait 1h", "--wait 1h --tick 1h", "--wait 1h --timeout 20s"} {
			t.Run(name+" "+flags, func(t *testing.T) {
				onSite(t, 1, func(s *site) {
					out := waitOn(s, "run k --quiet "+flags+" -- true", c.outage, c.rule)
					if strings.Count(out, "\n") != min(len(c.want), 1) || !strings.Contains(out, c.want) {
						s.Errorf("want %q, got:\n%s", c.want, out)
					}
				})
			})
		}
	}
}

func TestWaitOnAMajoritySaysWhyItCannotEnd(t *testing.T) {
	slow := faultproxy.Rule{Match: everything, Do: faultproxy.Delay(2500 * time.Millisecond)}
	pausedWrites := faultproxy.Rule{Do: faultproxy.Hang()}
	for name, c := range map[string]struct {
		rules []faultproxy.Rule
		want  string
	}{
		"one refuses":                {[]faultproxy.Rule{refuseWrites}, ""},
		"two refuse":                 {[]faultproxy.Rule{refuseWrites, refuseWrites}, "READONLY"},
		"one is frozen, one refuses": {[]faultproxy.Rule{frozen, refuseWrites}, "READONLY"},
		"two have paused writes":     {[]faultproxy.Rule{pausedWrites, pausedWrites}, "--node-timeout"},
		"all are slow":               {[]faultproxy.Rule{slow, slow, slow}, "--node-timeout"},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, 3, func(s *site) {
				// A dead holder has left its key on the last server.
				must(s.T, s.client(s.addrs[2]).Set(s.Context(), "lock:k", servedOwner, 20*time.Second).Err())
				out := waitOn(s, "run k --quiet --durable -- true", time.Hour, c.rules...)
				if (out == "") != (c.want == "") || !strings.Contains(out, c.want) {
					s.Errorf("want %q, got:\n%s", c.want, out)
				}
			})
		})
	}
}

// Any member of a Cluster can reply to PING, so a slow reply must not explain away a failure of the lock's shard.
func TestSlowPingIsNoStallOnACluster(t *testing.T) {
	for kind, wantStall := range map[connect.Topology]bool{connect.SingleServer: true, connect.SentinelSet: true, connect.Cluster: false} {
		onSite(t, 1, func(s *site) {
			proxy := s.network.NewProxy(s.T, s.addrs[0])
			proxy.Inject(faultproxy.Rule{Match: faultproxy.AnyOf("PING"), Do: faultproxy.Delay(slowPing)})
			i, _, _ := s.invocation("run k -- true")
			i.targets[0].Kind = kind
			r := &runner{i: i, clients: []redis.UniversalClient{s.client(proxy.Addr())}}
			if got, want := r.pingAll(s.Context(), false), (pingResult{stalled: wantStall}); got != want {
				s.Errorf("topology %d: got %+v, want %+v", kind, got, want)
			}
		})
	}
}

// The failure is PING's outage, and is not printed again after that has ended.
func TestWaitReportsTheLossOfTheMajority(t *testing.T) {
	var stderr bytes.Buffer
	report := waitReport{i: newInvocation(nil, nil, &stderr)}
	report.pinged(pingResult{note: "a"})
	report.pinged(pingResult{note: "a; b", down: true, stalled: true})
	report.attemptsFail(errors.New("refused"))
	report.pinged(pingResult{})
	if got := strings.ReplaceAll(stderr.String(), "holdfast: still waiting: ", ""); got != "a\na; b\nall servers answer again\n" {
		t.Errorf("got %q", got)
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
