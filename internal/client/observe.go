package client

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// Observation mirrors retryproof.Observation.
type Observation struct {
	Component string
	Name      string
	Event     string
	ID        string
	Job       bool
}

// Observer holds the methods of a retryproof.Observer. Start and Propagator are optional.
type Observer struct {
	Observe    func(Observation)
	Start      func(context.Context, Observation) (_ context.Context, end func(error))
	Propagator Propagator
}

// AddObserver implements extend.AddObserver.
func (c *Client) AddObserver(o Observer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.observers.Store(new(append(slices.Clone(c.loadObservers()), o)))
}

func (c *Client) loadObservers() []Observer {
	if list := c.observers.Load(); list != nil {
		return *list
	}
	return nil
}

// Observe implements extend.Observe.
func (c *Client) Observe(step Observation) {
	for _, o := range c.loadObservers() {
		o.Observe(step)
	}
}

func (c *Client) observe(component, name, event, id string) {
	c.Observe(Observation{Component: component, Name: name, Event: event, ID: id})
}

func (c *Client) startSpan(ctx context.Context, work Observation) (context.Context, func(error)) {
	end := endNothing
	for _, o := range c.loadObservers() {
		if o.Start != nil {
			ctx, end = nestSpan(ctx, o, work, end)
		}
	}
	return ctx, end
}

func endNothing(error) {}

// nestSpan starts o's span inside the spans of earlier observers, which endOuter ends. The returned
// function ends the new span and then those.
func nestSpan(ctx context.Context, o Observer, work Observation, endOuter func(error)) (context.Context, func(error)) {
	ctx, end := o.Start(ctx, work)
	return ctx, func(err error) {
		end(err)
		endOuter(err)
	}
}

func (r *Runner) startSpan(ctx context.Context, event string, id retrytype.ID) (context.Context, func(error)) {
	return r.client.startSpan(ctx, r.observation(event, id))
}

func (r *Runner) observation(event string, id retrytype.ID) Observation {
	return Observation{Component: "operation", Name: r.label, Event: event, ID: string(id), Job: r.records.Job}
}

func (c *Client) injectTrace(ctx context.Context, headers map[string]string) {
	c.config.Propagator.Inject(ctx, headers)
	for _, o := range c.loadObservers() {
		if o.Propagator != nil {
			o.Propagator.Inject(ctx, headers)
		}
	}
}

func (c *Client) extractTrace(ctx context.Context, headers map[string]string) context.Context {
	ctx = c.config.Propagator.Extract(ctx, headers)
	for _, o := range c.loadObservers() {
		if o.Propagator != nil {
			ctx = o.Propagator.Extract(ctx, headers)
		}
	}
	return ctx
}

// startProcessing starts the span for handling message m, as part of the trace of its publisher.
func (c *Client) startProcessing(ctx context.Context, consumer string, m core.Message) (context.Context, func(error)) {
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
