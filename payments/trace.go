package payments

import (
	"context"
	"maps"
	"strings"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/queue"
)

// Tracer creates spans for distributed tracing. The W3C traceparent of a request is stored with its
// payment and sent with the payment's events, so a trace continues across the queue and restarts.
type Tracer interface {
	// Start starts a child of the span in ctx. If ctx has no span, it uses parent, a W3C traceparent,
	// instead. Call end with the result of the work.
	Start(ctx context.Context, name, parent string) (_ context.Context, end func(error))
	// Parent returns the traceparent of the span in ctx, or "" if there is none.
	Parent(ctx context.Context) string
}

type noTracer struct{}

func (noTracer) Start(ctx context.Context, _, _ string) (context.Context, func(error)) {
	return ctx, func(error) {}
}
func (noTracer) Parent(context.Context) string { return "" }

// tracedQueue is a queue that starts a trace span for each message that it sends, and puts that
// span in the message's traceparent header.
type tracedQueue struct {
	queue.Queue
	tracer Tracer
}

// Send sends the messages, each in its own span, which ends with that message's result. It copies the
// headers, so that the caller's messages do not change.
func (q tracedQueue) Send(ctx context.Context, messages ...queue.Message) error {
	traced := make([]queue.Message, len(messages))
	ends := make([]func(error), len(messages))
	for i, m := range messages {
		span, end := q.tracer.Start(ctx, "send "+m.Type, m.Headers["traceparent"])
		if parent := q.tracer.Parent(span); parent != "" {
			m.Headers = map[string]string{}
			maps.Copy(m.Headers, messages[i].Headers)
			m.Headers["traceparent"] = parent
		}
		traced[i] = m
		ends[i] = end
	}

	err := q.Queue.Send(ctx, traced...)
	for i, end := range ends {
		end(queue.ErrorAt(err, i))
	}
	return err
}

// pushSpans is the observer that starts a span named "push" for each notification that is sent.
type pushSpans struct{ *System }

func (pushSpans) Observe(retryproof.Observation) {}

// Start starts a span for a call to a push provider, and returns the function that ends it. It
// ignores all other work.
func (s pushSpans) Start(ctx context.Context, work retryproof.Observation) (context.Context, func(error)) {
	if work.Event != "call" || !strings.HasPrefix(work.Name, ChannelPush) {
		return ctx, func(error) {}
	}

	// The operation has stored the trace of the event that started it.
	headers := map[string]string{}
	extend.Config(s.client).Propagator.Inject(ctx, headers)
	return s.deps.Tracer.Start(ctx, work.Name, headers["traceparent"])
}
