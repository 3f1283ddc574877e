package retryproof

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// SpanObserver is an [Observer] that is also called at the start and end of each request, provider
// call or inbox message that a [Client] handles, so that it can time or trace them.
type SpanObserver interface {
	Observer

	// Start is called before each unit of work, which then runs with the returned context. When the
	// work finishes, end is called with its error; a panic may skip that call. work.Component (left)
	// and work.Event (right) identify the kind of work:
	//
	//	once       request
	//	operation  request, call, lookup
	//	inbox      process
	Start(ctx context.Context, work Observation) (_ context.Context, end func(error))
}

// AddObserver registers o in addition to Config.Observer. It may be called at any time. If o is
// also a [Propagator], it injects and extracts trace context after Config.Propagator.
func (c *Client[Tx]) AddObserver(o Observer) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if o != nil {
		c.observers.Store(new(append(slices.Clone(c.loadObservers()), o)))
	}
}

func (c *Client[Tx]) loadObservers() []Observer {
	if list := c.observers.Load(); list != nil {
		return *list
	}
	return nil
}

// Observe passes step to the client's observers. Packages that build on the client report their
// work with it.
func (c *Client[Tx]) Observe(step Observation) {
	for _, o := range c.loadObservers() {
		o.Observe(step)
	}
}

func (c *Client[Tx]) observe(component, name, event, id string) {
	c.Observe(Observation{Component: component, Name: name, Event: event, ID: id})
}

func (c *Client[Tx]) startSpan(ctx context.Context, work Observation) (context.Context, func(error)) {
	end := endNothing
	for _, o := range c.loadObservers() {
		if spans, ok := o.(SpanObserver); ok {
			ctx, end = nestSpan(ctx, spans, work, end)
		}
	}
	return ctx, end
}

func endNothing(error) {}

func nestSpan(ctx context.Context, o SpanObserver, work Observation, endOuter func(error)) (context.Context, func(error)) {
	ctx, end := o.Start(ctx, work)
	return ctx, func(err error) {
		end(err)
		endOuter(err)
	}
}

func (r *Runner[Tx, In, Reply, Out]) startSpan(ctx context.Context, event string, id retrytype.ID) (context.Context, func(error)) {
	return r.client.startSpan(ctx, Observation{Component: "operation", Name: r.label, Event: event, ID: string(id)})
}

func (c *Client[Tx]) injectTrace(ctx context.Context, headers map[string]string) {
	c.config.Propagator.Inject(ctx, headers)
	for _, o := range c.loadObservers() {
		if p, ok := o.(Propagator); ok {
			p.Inject(ctx, headers)
		}
	}
}

func (c *Client[Tx]) extractTrace(ctx context.Context, headers map[string]string) context.Context {
	ctx = c.config.Propagator.Extract(ctx, headers)
	for _, o := range c.loadObservers() {
		if p, ok := o.(Propagator); ok {
			ctx = p.Extract(ctx, headers)
		}
	}
	return ctx
}

// startProcessing starts the span for handling message m, as part of the trace of its publisher.
func (c *Client[Tx]) startProcessing(ctx context.Context, consumer string, m Message) (context.Context, func(error)) {
	ctx = c.extractTrace(ctx, m.Headers)

	_, subscription, _ := strings.Cut(consumer, "/")
	return c.startSpan(ctx, Observation{Component: "inbox", Name: subscription, Event: "process", ID: m.ID})
}

// endSpan ends a span with *err, or with errPanicked during a panic, so that a panic does not look
// like a success. It must be deferred, with a pointer to the function's named error result.
func endSpan(end func(error), err *error) {
	if value := recover(); value != nil {
		end(errPanicked)
		panic(value)
	}
	end(*err)
}

var errPanicked = errors.New("the traced Once or Runner.Do call panicked")
