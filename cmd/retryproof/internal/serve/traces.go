package serve

import (
	"cmp"
	"context"
	"net/http"
	"os"
	"strings"
	"time"

	"go.opentelemetry.io/contrib/instrumentation/net/http/otelhttp"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	otelprometheus "go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/metric"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/retryproof/retryproof/cmd/retryproof/internal/cli"
)

// traces implements payments.Tracer with OpenTelemetry. The standard OTEL_* environment variables
// configure the exporter, sampling and service name.
type traces struct {
	provider *sdk.TracerProvider
	tracer   trace.Tracer
	context  propagation.TraceContext
}

// openTraces enables tracing if an OTLP endpoint is configured.
func (s *service) openTraces(ctx context.Context) error {
	if os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT") == "" && os.Getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") == "" {
		return nil
	}
	if os.Getenv("OTEL_SERVICE_NAME") == "" {
		_ = os.Setenv("OTEL_SERVICE_NAME", "retryproof") // read by the SDK
	}

	exporter, err := otlptracehttp.New(ctx)
	if err != nil {
		return cli.Misuse(err)
	}

	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { s.log.Warn("telemetry", "error", err) }))
	provider := sdk.NewTracerProvider(sdk.WithBatcher(exporter))
	s.traces = &traces{provider: provider, tracer: provider.Tracer("retryproof")}
	s.deps.Tracer = s.traces
	s.closers = append(s.closers, s.traces.close)
	return nil
}

// close flushes buffered spans.
func (t *traces) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return t.provider.Shutdown(ctx)
}

// Start implements payments.Tracer.
func (t *traces) Start(ctx context.Context, name, parent string) (context.Context, func(error)) {
	if !trace.SpanContextFromContext(ctx).IsValid() && parent != "" {
		ctx = t.context.Extract(ctx, propagation.MapCarrier{"traceparent": parent})
	}

	kind := trace.SpanKindClient
	if before, _, _ := strings.Cut(name, " "); before == "send" {
		kind = trace.SpanKindProducer
	} else if before == "process" {
		kind = trace.SpanKindConsumer
	}

	ctx, span := t.tracer.Start(ctx, name, trace.WithSpanKind(kind))
	return ctx, func(err error) {
		if err != nil {
			span.SetStatus(codes.Error, err.Error())
		}
		span.End()
	}
}

// Parent implements payments.Tracer.
func (t *traces) Parent(ctx context.Context) string {
	carrier := propagation.MapCarrier{}
	t.context.Inject(ctx, carrier)
	return carrier["traceparent"]
}

// measured adds server spans and request duration metrics, by route and status, to next.
func measured(m *promMetrics, t *traces, next http.Handler) http.Handler {
	options := []otelhttp.Option{
		otelhttp.WithMeterProvider(m.meters),
		otelhttp.WithPropagators(propagation.TraceContext{}),
		otelhttp.WithSpanNameFormatter(func(operation string, r *http.Request) string { return cmp.Or(r.Pattern, operation) }),
	}
	if t != nil {
		options = append(options, otelhttp.WithTracerProvider(t.provider))
	}

	return otelhttp.NewHandler(next, "request", options...)
}

// newMeterProvider exports OpenTelemetry metrics through a new registry.
func newMeterProvider(m *promMetrics) *metric.MeterProvider {
	exporter, err := otelprometheus.New(otelprometheus.WithRegisterer(m.registry),
		otelprometheus.WithoutScopeInfo(), otelprometheus.WithoutTargetInfo())
	if err != nil {
		panic(err) // only a duplicate registration fails
	}

	// Other attributes, such as the host, are client-controlled and have unbounded cardinality.
	kept := attribute.NewAllowKeysFilter("http.request.method", "http.route", "http.response.status_code")
	return metric.NewMeterProvider(metric.WithReader(exporter),
		metric.WithView(metric.NewView(metric.Instrument{Name: "http.server.request.duration"}, metric.Stream{AttributeFilter: kept})),
		metric.WithView(metric.NewView(metric.Instrument{Name: "http.server.*.body.size"},
			metric.Stream{Aggregation: metric.AggregationDrop{}})))
}
