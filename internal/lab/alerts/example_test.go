package alerts_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/alicebob/miniredis/v2"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/redis/go-redis/v9"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/prometheus"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/otelholdfast"
)

// Metrics for Prometheus, through the exporter of OpenTelemetry.
func Example() {
	server, err := miniredis.Run()
	if err != nil {
		log.Fatal(err)
	}
	defer server.Close()
	client := redis.NewClient(&redis.Options{Addr: server.Addr()})
	defer client.Close()
	mux := http.NewServeMux()

	exporter, err := prometheus.New()
	if err != nil {
		log.Fatal(err)
	}
	otel.SetMeterProvider(sdkmetric.NewMeterProvider(sdkmetric.WithReader(exporter)))
	mux.Handle("/metrics", promhttp.Handler())

	locker, err := holdfast.New(client, otelholdfast.Instrument())
	if err != nil {
		log.Fatal(err)
	}
	defer locker.Close()

	page := httptest.NewRecorder()
	err = locker.Do(context.Background(), "order:7", func(ctx context.Context) error {
		mux.ServeHTTP(page, httptest.NewRequestWithContext(ctx, http.MethodGet, "/metrics", nil))
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	for line := range strings.Lines(page.Body.String()) {
		if strings.HasPrefix(line, "holdfast_lock_held") {
			labels, _, _ := strings.Cut(line, ",otel_scope")
			fmt.Printf("%s} %s\n", labels, strings.Fields(line)[1])
		}
	}
	// Output: holdfast_lock_held{holdfast_kind="exclusive",holdfast_name="order"} 1
}
