package otelholdfast_test

import (
	"context"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/require"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/otelholdfast"
	"github.com/holdfast-go/holdfast/holdfasttest"
)

// Each alert fires when it should, and not before.
func TestAlertRules(t *testing.T) {
	promtool, err := exec.LookPath("promtool")
	if err != nil && os.Getenv("HOLDFAST_REQUIRE_REDIS") == "" {
		t.Skip("promtool is not on the PATH")
	}
	require.NoError(t, err)
	for _, args := range [][]string{{"check", "rules", "alerts.yml"}, {"test", "rules", "testdata/alerts_test.yml"}} {
		output, err := exec.CommandContext(t.Context(), promtool, args...).CombinedOutput()
		require.NoError(t, err, "%s", output)
	}
}

// The rules use no name of a metric or a label that the exporter does not write.
func TestAlertRulesMatchTheExporter(t *testing.T) {
	registry := prometheus.NewRegistry()
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(registry))
	require.NoError(t, err)
	locker, _ := holdfasttest.New(otelholdfast.Instrument(otelholdfast.WithMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter)))))
	defer locker.Close()
	nothing := func(context.Context) error { return nil }
	require.NoError(t, locker.Do(t.Context(), "report", nothing, holdfast.EachTick(time.Hour)))
	require.NoError(t, locker.Lead(t.Context(), "scheduler", nothing))
	k, err := locker.Acquire(t.Context(), "order:7", holdfast.WithRenewEvery(time.Millisecond))
	require.NoError(t, err)
	defer k.Release()

	rules, err := os.ReadFile("alerts.yml")
	require.NoError(t, err)
	names := regexp.MustCompile(`holdfast_\w+|le="[^"]+"`).FindAllString(string(rules), -1)
	require.NotEmpty(t, names)
	for _, name := range names {
		written := regexp.MustCompile(`(?m)[\n{,]` + regexp.QuoteMeta(name) + `[{=}]`)
		require.Eventually(t, func() bool {
			page := httptest.NewRecorder()
			promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(page, httptest.NewRequestWithContext(t.Context(), "GET", "/", nil))
			return written.Match(page.Body.Bytes())
		}, time.Minute, time.Millisecond, name)
	}
}
