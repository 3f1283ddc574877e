package payments

import (
	"cmp"
	"context"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/queue"
)

// One request is followed through every hop, and across restarts: the payment keeps its traceparent, the event has it
// from there, and the message carries it to the worker. Whoever goes on after a crash finds it in the row.

// Tracer follows a request through the hops. A parent is a W3C traceparent.
type Tracer interface {
	// Start begins a part of the work: below that of ctx, or below parent when ctx has none. end tells how it went.
	Start(ctx context.Context, name, parent string) (_ context.Context, end func(error))
	// Parent names the part of the work that ctx is in, for what goes on elsewhere; "" when there is none.
	Parent(ctx context.Context) string
}

type noTracer struct{}

func (noTracer) Start(ctx context.Context, _, _ string) (context.Context, func(error)) {
	return ctx, func(error) {}
}
func (noTracer) Parent(context.Context) string { return "" }

func (s *System) aroundMessage(ctx context.Context, d queue.Delivery) (context.Context, func(error)) {
	return s.deps.Tracer.Start(ctx, "process "+d.Type, d.Trace)
}

// sender sends notifications, as parts of what is followed.
func (s *System) sender() notify.Sender {
	if _, off := s.deps.Tracer.(noTracer); off {
		return s.deps.Push
	}
	return tracedPush{s.deps.Push, s.deps.Tracer, s.deps.Store.Ledger}
}

// tracedQueue gives each message the send as its parent.
type tracedQueue struct {
	queue.Queue
	tracer Tracer
}

func (q tracedQueue) Send(ctx context.Context, m queue.Message) error {
	ctx, end := q.tracer.Start(ctx, "send "+m.Type, m.Trace)
	m.Trace = cmp.Or(q.tracer.Parent(ctx), m.Trace)
	err := q.Queue.Send(ctx, m)
	end(err)
	return err
}

type tracedPush struct {
	to     notify.Sender
	tracer Tracer
	ledger Ledger
}

// Send implements notify.Sender. A notification that is sent later than its message has its payment's trace.
func (p tracedPush) Send(ctx context.Context, n push.Notification) error {
	parent := ""
	if p.tracer.Parent(ctx) == "" {
		if _, id, _ := retryproof.CutInstallation(n.ID); paymentOf(id) != "" {
			of, _ := p.ledger.Payment(ctx, paymentOf(id), AnyCaller) // without it the trace begins here
			parent = of.Trace
		}
	}
	ctx, end := p.tracer.Start(ctx, "push", parent)
	err := p.to.Send(ctx, n)
	end(err)
	return err
}
