package payments

import (
	"context"
	"maps"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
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

// sender returns the push notification sender, wrapped for tracing if a Tracer is configured.
func (s *System) sender() notify.Sender {
	if _, off := s.deps.Tracer.(noTracer); off {
		return s.deps.Push
	}
	return tracedPush{s.deps.Push, s.deps.Tracer, s.reader}
}

// tracedQueue is a queue that starts a trace span for each message that it sends, and puts that
// span in the message's traceparent header.
type tracedQueue struct {
	queue.Queue
	tracer Tracer
}

func (q tracedQueue) Send(ctx context.Context, messages ...queue.Message) error {
	traced, ends := make([]queue.Message, len(messages)), make([]func(error), len(messages))
	for i, m := range messages {
		span, end := q.tracer.Start(ctx, "send "+m.Type, m.Headers["traceparent"])
		if parent := q.tracer.Parent(span); parent != "" {
			m.Headers = map[string]string{}
			maps.Copy(m.Headers, messages[i].Headers)
			m.Headers["traceparent"] = parent
		}
		traced[i], ends[i] = m, end
	}

	err := q.Queue.Send(ctx, traced...)
	for i, end := range ends {
		end(queue.ErrorAt(err, i))
	}
	return err
}

type tracedPush struct {
	to     notify.Sender
	tracer Tracer
	reader Reader
}

// Send implements [notify.Sender]: it sends the notification inside a trace span named "push". If
// ctx has no span, as on a retry, the new span joins the trace stored with the payment.
func (p tracedPush) Send(ctx context.Context, n push.Notification) error {
	parent := ""
	if p.tracer.Parent(ctx) == "" {
		if _, id, _ := retrytype.CutInstallation(n.ID); paymentOf(id) != "" {
			payment, _ := p.reader.Payment(ctx, paymentOf(id), AnyCaller) // on error, start a new trace
			parent = payment.Trace
		}
	}
	ctx, end := p.tracer.Start(ctx, "push", parent)
	err := p.to.Send(ctx, n)
	end(err)
	return err
}
