package alerts_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/otelholdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
	"github.com/holdfast-go/holdfast/internal/faultproxy"
	"github.com/holdfast-go/holdfast/internal/memredis"
)

const rulesFile = "../../../contrib/otelholdfast/alerts.yml"

var errFailed = errors.New("failed")

// Each story runs on virtual time, and promtool evaluates the rules on what the exporter has written meanwhile.
var stories = map[string]func(s *story){
	"LockLost": func(s *story) {
		s.hold("order:1")
		s.after(2)
		require.True(s.t, s.server.Lose("shop:order:1"))
		s.after(1, "LockLost")
		s.after(6)
	},
	"LeaseNearlyExpired": func(s *story) {
		s.hold("order:1")
		s.after(2)
		s.server.Hang()
		time.AfterFunc(22*time.Second, s.server.Answer)
		s.after(1, "LeaseNearlyExpired")
		s.after(6)
	},
	"LocksUnavailable": func(s *story) {
		s.serve(10*time.Second, time.Minute)
		s.quietFor(5)
		s.server.Refuse(errFailed)
		s.after(8, "LocksUnavailable")
		s.server.Answer()
		s.after(5)
	},
	"LockQueueDoesNotDrain": func(s *story) {
		k := s.hold("order:1")
		for range 10 {
			go s.locker.Do(s.t.Context(), "order:1", nothing) //nolint:errcheck // ends with the release
		}
		s.after(2)
		s.after(1, "LockQueueDoesNotDrain")
		require.NoError(s.t, k.Release())
		s.after(1)
	},
	"NoLeader": func(s *story) {
		require.NoError(s.t, s.locker.Lead(s.t.Context(), "migration", nothing))
		s.after(5)
		healthy := time.Now().Add(5 * time.Minute)
		ctx, cancel := context.WithCancel(s.t.Context())
		go s.locker.Lead(ctx, "scheduler", func(ctx context.Context) error { //nolint:errcheck // ends with ctx
			if time.Now().After(healthy) {
				<-ctx.Done()
			}
			return errFailed
		})
		s.after(4, "NoLeader scheduler") // it spends nearly all its time in the pauses after a failure
		s.after(2)
		cancel()
		s.after(5)
	},
	"JobOverdue": func(s *story) {
		daily := holdfast.EachTick(24 * time.Hour)
		s.server.Refuse(errFailed)
		require.ErrorIs(s.t, s.locker.Do(s.t.Context(), "report", nothing, daily), holdfast.ErrUnavailable)
		s.after(20, "JobOverdue report")
		s.server.Answer()
		require.NoError(s.t, s.locker.Do(s.t.Context(), "report", nothing, daily))
		s.after(1)
		s.quietFor(25 * 60)
		require.Error(s.t, s.locker.Do(s.t.Context(), "report", func(context.Context) error { return errFailed }, daily))
		s.after(60, "JobOverdue report")
		require.NoError(s.t, s.locker.Do(s.t.Context(), "report", nothing, daily))
		s.after(1)
	},
	"LocksUnprotected": func(s *story) {
		server := memredis.Start(s.t, faultproxy.NewMemory(), "127.0.0.1:1")
		server.Intercept(func(name string, _ []string, run func() any) any {
			if strings.EqualFold(name, "info") {
				return errors.New("NOPERM this user has no permissions to run the 'info' command")
			}
			return run()
		})
		locker, err := holdfast.New(server.Client(), s.options...)
		require.NoError(s.t, err)
		defer locker.Close()
		s.after(3) // it has not asked for a lock yet
		require.NoError(s.t, locker.Do(s.t.Context(), "order:1", nothing))
		s.after(2)
		s.after(1, "LocksUnprotected")
		s.after(30, "LocksUnprotected")
		require.NoError(s.t, locker.Close())
		s.after(1)
	},
}

func nothing(context.Context) error  { return nil }
func fail(context.Context) error     { return errFailed }
func stay(ctx context.Context) error { <-ctx.Done(); return nil }
func work(context.Context) error     { time.Sleep(30 * time.Second); return nil }

func TestAlertsFireAndStop(t *testing.T) {
	rules, err := os.ReadFile(rulesFile)
	require.NoError(t, err)
	require.Len(t, stories, strings.Count(string(rules), "- alert:"), "each rule has a story")
	require.Len(t, stories, strings.Count(string(rules), "description:"), "each rule says what to do")
	tellAll(t, stories)
}

func tellAll(t *testing.T, stories map[string]func(*story)) {
	for name, tell := range stories {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var test string
			synctest.Test(t, func(t *testing.T) {
				s := newStory(t)
				tell(s)
				test = s.ruleTest()
			})
			file := filepath.Join(t.TempDir(), "test.yml")
			require.NoError(t, os.WriteFile(file, []byte(test), 0o600))
			promtool(t, "test", "rules", file)
		})
	}
}

func TestAlertsWhenProcessesRestart(t *testing.T) {
	promtool(t, "check", "rules", rulesFile)
	promtool(t, "test", "rules", "testdata/restarts.yml")
}

func promtool(t *testing.T, args ...string) {
	path, err := exec.LookPath("promtool")
	if err != nil && os.Getenv("HOLDFAST_REQUIRE_REDIS") == "" {
		t.Skip("promtool is not on the PATH")
	}
	require.NoError(t, err)
	output, err := exec.CommandContext(t.Context(), path, args...).CombinedOutput()
	require.NoError(t, err, "%s", output)
}

// story is instrumented processes on one store, which are scraped each minute.
type story struct {
	*process // the first one, of the service "shop"

	t         *testing.T
	server    holdfasttest.Server
	processes []*process
	began     time.Time

	minutes int
	values  map[string][]string // by series, one for each minute since the start
	checks  strings.Builder
}

// process is a target of Prometheus.
type process struct {
	ctx      context.Context
	stop     func()
	locker   *holdfast.Locker
	options  []holdfast.Option // of locker
	registry *prometheus.Registry
	labels   string

	unreachable bool
	keyless     bool // Its exporter has no metrics by key.
}

func newStory(t *testing.T) *story {
	s := &story{t: t, began: time.Now(), values: map[string][]string{}}
	s.process = s.start("shop")
	return s
}

// start starts a replica of a service. Each service has its own prefix of keys.
func (s *story) start(service string) *process {
	p := &process{registry: prometheus.NewRegistry(), labels: fmt.Sprintf(`job=%q,instance="%d",`, service, len(s.processes))}
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(p.registry))
	require.NoError(s.t, err)
	meters := sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter))
	p.options = []holdfast.Option{
		otelholdfast.Instrument(otelholdfast.WithMeterProvider(meters)), holdfast.WithPrefix(service + ":"),
		holdfast.WithMaxHold(holdfast.Unlimited), holdfast.WithLogger(slog.New(slog.DiscardHandler)),
	}
	p.locker = s.server.Locker(p.options...)
	ctx, cancel := context.WithCancel(s.t.Context())
	p.ctx, p.stop = ctx, func() {
		cancel()
		_ = p.locker.Close()
		p.unreachable = true
	}
	s.t.Cleanup(p.stop)
	s.processes = append(s.processes, p)
	return p
}

// serve handles a request at each interval. Its client hangs up when its patience is over.
func (p *process) serve(interval, patience time.Duration) {
	go func() { // ends with the process
		for requests := time.Tick(interval); p.ctx.Err() == nil; {
			select {
			case <-p.ctx.Done():
			case <-requests:
				ctx, hangUp := context.WithCancel(p.ctx)
				time.AfterFunc(patience, hangUp)
				_ = p.locker.Do(ctx, "order:1", nothing, holdfast.WithWait(10*time.Second))
			}
		}
	}()
}

// runBatches has 20 s at each interval for 50 orders that take a second each. It goes on to the next order after an error.
func (p *process) runBatches(interval time.Duration) {
	ship := func(context.Context) error { time.Sleep(time.Second); return nil }
	go func() { // ends with the process
		for batches := time.Tick(interval); p.ctx.Err() == nil; {
			select {
			case <-p.ctx.Done():
			case <-batches:
				ctx, cancel := context.WithTimeout(p.ctx, 20*time.Second)
				for i := range 50 {
					_ = p.locker.Do(ctx, fmt.Sprint("order:", i), ship)
				}
				cancel()
			}
		}
	}()
}

func (p *process) lead(key string, fn func(context.Context) error) {
	go p.locker.Lead(p.ctx, key, fn, holdfast.WithTTL(10*time.Minute)) //nolint:errcheck // ends with the process
	synctest.Wait()
}

func (p *process) runDaily(key string, fn func(context.Context) error) {
	go p.locker.Do(p.ctx, key, fn, holdfast.EachTick(24*time.Hour)) //nolint:errcheck // ends with fn
	synctest.Wait()
}

func (s *story) hold(key string) *holdfast.Lock {
	k, err := s.locker.Acquire(s.t.Context(), key)
	require.NoError(s.t, err)
	return k
}

// after lets minutes pass, and expects that then exactly these alerts fire. An alert is given as its name, followed by
// its key if it has one. All must name the service "shop".
func (s *story) after(minutes int, firing ...string) {
	s.pass(minutes)
	var samples []string
	for _, alert := range firing {
		name, key, hasKey := strings.Cut(alert, " ")
		labels := fmt.Sprintf(`alertname=%q,job="shop"`, name)
		if hasKey {
			labels += fmt.Sprintf(",holdfast_key=%q", key)
		}
		samples = append(samples, fmt.Sprintf(`{labels: '{%s}', value: 1}`, labels))
	}
	s.expect(`count by (alertname, job, holdfast_key) (ALERTS{alertstate="firing"})`, samples...)
}

// quietFor lets minutes pass, in none of which an alert may fire.
func (s *story) quietFor(minutes int) {
	s.pass(minutes)
	s.expect(fmt.Sprintf(`count_over_time(ALERTS{alertstate="firing"}[%ds])`, 60*minutes-1))
}

func (s *story) expect(query string, samples ...string) {
	fmt.Fprintf(&s.checks, "      - {expr: '%s', eval_time: %dm, exp_samples: [%s]}\n", query, s.minutes, strings.Join(samples, ", "))
}

func (s *story) pass(minutes int) {
	for range minutes {
		synctest.Sleep(time.Minute)
		s.minutes++
		for _, p := range s.processes {
			if !p.unreachable {
				s.scrape(p)
			}
		}
		for series, values := range s.values {
			if len(values) == s.minutes { // it is not on the page any more
				s.values[series] = append(values, "stale")
			}
		}
	}
}

func (s *story) scrape(p *process) {
	page := httptest.NewRecorder()
	promhttp.HandlerFor(p.registry, promhttp.HandlerOpts{}).ServeHTTP(page, httptest.NewRequestWithContext(s.t.Context(), "GET", "/", nil))
	for line := range strings.Lines(page.Body.String()) {
		unused := strings.Contains(line, "_seconds_bucket{") // These are most series, and would slow promtool down.
		missing := p.keyless && strings.Contains(line, "_by_key")
		if !strings.HasPrefix(line, "holdfast_") || unused || missing {
			continue
		}
		space := strings.LastIndexByte(line, ' ')
		series := strings.Replace(line[:space], "{", "{"+p.labels, 1)
		value, err := strconv.ParseFloat(strings.TrimSpace(line[space:]), 64)
		require.NoError(s.t, err)
		if strings.HasPrefix(series, "holdfast_job_") { // the time of promtool begins at 0
			value -= float64(s.began.Unix())
		}
		if s.values[series] == nil {
			s.values[series] = slices.Repeat([]string{"_"}, s.minutes)
		}
		s.values[series] = append(s.values[series], strconv.FormatFloat(value, 'f', -1, 64))
	}
}

// ruleTest returns the story as a file for "promtool test rules".
func (s *story) ruleTest() string {
	rules, err := filepath.Abs(rulesFile)
	require.NoError(s.t, err)
	var test strings.Builder
	fmt.Fprintf(&test, "rule_files: [%q]\nevaluation_interval: 1m\ntests:\n  - interval: 1m\n    input_series:\n", rules)
	for series, values := range s.values {
		fmt.Fprintf(&test, "      - {series: %q, values: %q}\n", series, strings.Join(values, " "))
	}
	return test.String() + "    promql_expr_test:\n" + s.checks.String()
}
