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
		require.True(s.t, s.server.Lose("order:1"))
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
		s.after(4, "NoLeader") // it spends nearly all its time in the pauses after a failure
		s.after(2)
		cancel()
		s.after(5)
	},
	"JobOverdue": func(s *story) {
		daily := holdfast.EachTick(24 * time.Hour)
		s.server.Refuse(errFailed)
		require.ErrorIs(s.t, s.locker.Do(s.t.Context(), "report", nothing, daily), holdfast.ErrUnavailable)
		s.after(20, "JobOverdue")
		s.server.Answer()
		require.NoError(s.t, s.locker.Do(s.t.Context(), "report", nothing, daily))
		s.after(1)
		s.after(25 * 60)
		require.Error(s.t, s.locker.Do(s.t.Context(), "report", func(context.Context) error { return errFailed }, daily))
		s.after(60, "JobOverdue")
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

func nothing(context.Context) error { return nil }

func TestAlertsFireAndStop(t *testing.T) {
	rules, err := os.ReadFile(rulesFile)
	require.NoError(t, err)
	require.Len(t, stories, strings.Count(string(rules), "- alert:"), "each rule has a story")
	for name, tell := range stories {
		t.Run(name, func(t *testing.T) {
			var test string
			synctest.Test(t, func(t *testing.T) {
				s := newStory(t)
				defer s.locker.Close()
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

// story is one instrumented process, which is scraped each minute.
type story struct {
	t        *testing.T
	locker   *holdfast.Locker
	server   *holdfasttest.Server
	options  []holdfast.Option // of locker
	registry *prometheus.Registry
	start    time.Time

	minutes int
	values  map[string][]string // by series, one for each minute since the start
	checks  strings.Builder
}

func newStory(t *testing.T) *story {
	s := &story{t: t, registry: prometheus.NewRegistry(), start: time.Now(), values: map[string][]string{}}
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(s.registry))
	require.NoError(t, err)
	meters := sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter))
	s.options = []holdfast.Option{
		otelholdfast.Instrument(otelholdfast.WithMeterProvider(meters)),
		holdfast.WithMaxHold(holdfast.Unlimited), holdfast.WithLogger(slog.New(slog.DiscardHandler)),
	}
	s.locker, s.server = holdfasttest.New(s.options...)
	return s
}

func (s *story) hold(key string) *holdfast.Lock {
	k, err := s.locker.Acquire(s.t.Context(), key)
	require.NoError(s.t, err)
	return k
}

// after lets minutes pass, and expects that then exactly these alerts fire.
func (s *story) after(minutes int, firing ...string) {
	for range minutes {
		time.Sleep(time.Minute)
		synctest.Wait()
		s.minutes++
		s.scrape()
	}
	var samples []string
	for _, alert := range firing {
		samples = append(samples, fmt.Sprintf(`{labels: '{alertname=%q}', value: 1}`, alert))
	}
	fmt.Fprintf(&s.checks, `      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: %dm, exp_samples: [%s]}`+"\n",
		s.minutes, strings.Join(samples, ", "))
}

func (s *story) scrape() {
	page := httptest.NewRecorder()
	promhttp.HandlerFor(s.registry, promhttp.HandlerOpts{}).ServeHTTP(page, httptest.NewRequestWithContext(s.t.Context(), "GET", "/", nil))
	for line := range strings.Lines(page.Body.String()) {
		if !strings.HasPrefix(line, "holdfast_") {
			continue
		}
		space := strings.LastIndexByte(line, ' ')
		series := line[:space]
		value, err := strconv.ParseFloat(strings.TrimSpace(line[space:]), 64)
		require.NoError(s.t, err)
		if strings.HasPrefix(series, "holdfast_job_last_success") { // the time of promtool begins at 0
			value -= float64(s.start.Unix())
		}
		if s.values[series] == nil {
			s.values[series] = slices.Repeat([]string{"_"}, s.minutes)
		}
		s.values[series] = append(s.values[series], strconv.FormatFloat(value, 'f', -1, 64))
	}
	for series, values := range s.values {
		if len(values) == s.minutes { // it is not on the page any more
			s.values[series] = append(values, "stale")
		}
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
