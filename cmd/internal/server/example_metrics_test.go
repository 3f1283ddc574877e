package server_test

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/sdk/metric"

	"github.com/retryproof/retryproof"
	retryotel "github.com/retryproof/retryproof/contrib/otel"
	"github.com/retryproof/retryproof/store/memory"
)

// This is the setup of docs/library/telemetry.md. It is in this module so that contrib/otel does not
// depend on Prometheus.
func Example_prometheus() {
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
	if err != nil {
		log.Fatal(err)
	}
	mux := http.NewServeMux()

	exporter, err := prometheus.New() // go.opentelemetry.io/otel/exporters/prometheus
	if err != nil {
		log.Fatal(err)
	}
	meters := metric.NewMeterProvider(metric.WithReader(exporter)) // go.opentelemetry.io/otel/sdk/metric
	if err := retryotel.Instrument(client, retryotel.Config{MeterProvider: meters}); err != nil {
		log.Fatal(err)
	}
	mux.Handle("GET /metrics", promhttp.Handler()) // github.com/prometheus/client_golang/prometheus/promhttp

	scrape := httptest.NewRecorder()
	mux.ServeHTTP(scrape, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for line := range strings.Lines(scrape.Body.String()) {
		if strings.HasPrefix(line, "retryproof_status_up{") {
			_, value, _ := strings.Cut(line, "} ")
			fmt.Print("retryproof_status_up ", value)
		}
	}
	// Output: retryproof_status_up 1
}
