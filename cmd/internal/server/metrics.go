package server

import (
	"net/http"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/trace/noop"

	"github.com/retryproof/retryproof"
	retryotel "github.com/retryproof/retryproof/contrib/otel"
)

// Metrics is a Prometheus registry. Counters are registered on first use. Names and labels must
// never come from user input.
type Metrics struct {
	help      map[string]string
	registry  *prometheus.Registry
	durations *prometheus.HistogramVec

	mu       sync.Mutex
	counters map[string]*prometheus.CounterVec
}

// NewMetrics returns a registry with the Go runtime's metrics. help maps the names of the counters
// and gauges that are added later to their Prometheus help texts.
func NewMetrics(help map[string]string) *Metrics {
	m := &Metrics{
		help:     help,
		registry: prometheus.NewRegistry(),
		counters: map[string]*prometheus.CounterVec{},
	}

	// The name, labels and buckets are those of OpenTelemetry's semantic conventions for HTTP.
	m.durations = prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "http_server_request_duration_seconds",
		Help:    "Duration of HTTP server requests.",
		Buckets: []float64{0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10},
	}, []string{"http_request_method", "http_route", "http_response_status_code"})

	process := collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})
	m.registry.MustRegister(m.durations, collectors.NewGoCollector(), process)
	return m
}

// Add increments a counter by n. Labels are alternating names and values.
func (m *Metrics) Add(name string, n float64, labels ...string) {
	names, values := make([]string, 0, len(labels)/2), make([]string, 0, len(labels)/2)
	for i := 0; i+1 < len(labels); i += 2 {
		names, values = append(names, labels[i]), append(values, labels[i+1])
	}
	m.counter(name, names).WithLabelValues(values...).Add(n)
}

func (m *Metrics) counter(name string, labels []string) *prometheus.CounterVec {
	m.mu.Lock()
	defer m.mu.Unlock()

	c, ok := m.counters[name]
	if !ok {
		c = prometheus.NewCounterVec(prometheus.CounterOpts{Name: name, Help: m.help[name]}, labels)
		m.registry.MustRegister(c)
		m.counters[name] = c
	}
	return c
}

// Gauge registers a gauge that calls read on every scrape.
func (m *Metrics) Gauge(name string, read func() float64) {
	options := prometheus.GaugeOpts{Name: name, Help: m.help[name]}
	m.registry.MustRegister(prometheus.NewGaugeFunc(options, read))
}

// Handler returns the HTTP handler that Prometheus scrapes.
func (m *Metrics) Handler() http.Handler {
	return promhttp.HandlerFor(m.registry, promhttp.HandlerOpts{Registry: m.registry})
}

// Measure records the duration of each request by method, status and route. The route is the path of
// the Request.Pattern that next sets.
func (m *Metrics) Measure(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		began, response := time.Now(), &statusWriter{ResponseWriter: w}
		next.ServeHTTP(response, r)

		route := r.Pattern[max(strings.IndexByte(r.Pattern, '/'), 0):]
		series := m.durations.WithLabelValues(methodLabel(r.Method), route, strconv.Itoa(response.code()))
		series.Observe(time.Since(began).Seconds())
	})
}

// methodLabel returns the metric label for an HTTP method. Uncommon methods become "_OTHER", so
// that clients cannot create unlimited time series by inventing methods.
func methodLabel(method string) string {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch,
		http.MethodDelete, http.MethodOptions:
		return method
	}
	return "_OTHER"
}

// Instrument exports the metrics of a retryproof.Client through m. It does not enable tracing.
// urgent is as in retryotel.Config.
func Instrument[Tx any](m *Metrics, client *retryproof.Client[Tx], urgent ...string) error {
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(m.registry),
		otelprometheus.WithoutScopeInfo(), otelprometheus.WithoutTargetInfo())
	if err != nil {
		return err
	}

	return retryotel.Instrument(client, retryotel.Config{
		MeterProvider:  metric.NewMeterProvider(metric.WithReader(exporter)),
		TracerProvider: noop.NewTracerProvider(),
		Propagator:     propagation.NewCompositeTextMapPropagator(),
		Urgent:         urgent,
	})
}
