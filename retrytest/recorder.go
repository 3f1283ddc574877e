package retrytest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/codec"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/engine"
	sagastep "github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/retrytype"
)

// Started returns the inputs with which the named job, operation or saga was started, in order. It
// includes work that has since ended, but no duplicate and no Start that has not committed. It runs
// nothing. The test fails if name is not defined, or if In is not its input type. A job without
// a key is no longer listed once it has expired.
func Started[In, Tx any](e *Env[Tx], name string) []In {
	e.env.t.Helper()
	decode := codec.Decode[In]
	switch defined := e.env.inputType(name); defined {
	case nil:
		e.env.t.Fatalf("retrytest: no job, operation or saga is named %q", name)
	case reflect.TypeFor[In]():
	case reflect.TypeFor[sagastep.Input[In]]():
		decode = func(data []byte) (In, error) {
			in, err := codec.Decode[sagastep.Input[In]](data)
			return in.State, err
		}
	default:
		e.env.t.Fatalf("retrytest: the input of %q is %v, not %v", name, defined, reflect.TypeFor[In]())
	}

	var inputs []In
	for _, data := range e.env.committedInputs(name) {
		in, err := decode(data)
		e.env.must(err)
		inputs = append(inputs, in)
	}
	return inputs
}

// committedInputs returns the encoded input of each committed start of the named operation.
func (e *environment) committedInputs(name string) (inputs [][]byte) {
	e.t.Helper()
	for _, start := range e.recorder.startsOf(name) {
		record, err := engine.ReadRecord(e.t.Context(), e.control.DB, start.id)
		e.must(err)
		// A start has committed if its record exists. Use the input that the recorder saw, because the
		// stored one may have been redacted.
		if record != nil {
			inputs = append(inputs, start.input)
		}
	}
	return inputs
}

// inputType returns the input type of the job, operation or saga whose current name is name, or nil
// if there is none.
func (e *environment) inputType(name string) reflect.Type {
	service := e.control
	for _, source := range service.Scheduler.Sources() {
		_, stored := source.Names()
		if op := service.Operation(stored); op != nil && op.Label == name {
			return op.Types["input"]
		}
	}
	return nil
}

// Published returns the committed events of the given types, by default all, in the order in which
// they were published. It runs no subscriber.
func (e *Env[Tx]) Published(types ...string) []retryproof.Event {
	e.env.t.Helper()
	return e.env.published(types)
}

// published implements [Env.Published]. The recorder has every event that was passed to Publish, even
// in a transaction that rolled back. So this runs the relay, and keeps the events that have reached
// the queue.
func (e *environment) published(types []string) []retryproof.Event {
	e.t.Helper()
	e.drain("relay") // only committed events reach the queue

	r := e.recorder
	r.mu.Lock()
	defer r.mu.Unlock()

	// Match each sent message with one recorded event. A retried transaction publishes the same events
	// again, and only its last run has committed, so go through the events from newest to oldest.
	var events []retryproof.Event
	unmatched := slices.Clone(r.sent)
	for _, event := range slices.Backward(r.events) {
		id := e.control.DB.ID().Name(event.ID)
		i := slices.IndexFunc(unmatched, func(m queue.Message) bool {
			return m.ID == id && m.Type == event.Type && bytes.Equal(m.Body, event.Body)
		})
		if i < 0 {
			continue
		}
		unmatched = slices.Delete(unmatched, i, i+1)
		if len(types) == 0 || slices.Contains(types, event.Type) {
			events = append(events, retryproof.Event(event))
		}
	}
	slices.Reverse(events)
	return events
}

// Errors returns the errors so far of jobs, calls, subscribers, schedules and the client's tasks,
// joined by [errors.Join], or nil. They are also in the test's log.
func (e *Env[Tx]) Errors() error {
	r := e.env.recorder
	r.mu.Lock()
	defer r.mu.Unlock()
	return errors.Join(r.errs...)
}

// recorder is the queue, the observer and the control.Recorder of an [Env].
type recorder struct {
	*memory.Queue
	t testing.TB

	mu     sync.Mutex
	starts []recordedStart // committed or not
	events []core.Event    // committed or not
	sent   []queue.Message
	errs   []error
}

type recordedStart struct {
	name  string
	id    retrytype.ID
	input []byte
}

// Started records that the named job, operation or saga was started, in a transaction that may still
// roll back. It keeps one entry for each ID: a later start replaces an earlier one.
func (r *recorder) Started(name string, id retrytype.ID, input []byte) {
	r.mu.Lock()
	defer r.mu.Unlock()

	start := recordedStart{name: name, id: id, input: input}
	i := slices.IndexFunc(r.starts, func(s recordedStart) bool { return s.id == id })
	if i >= 0 {
		r.starts[i] = start // the earlier one was equivalent, or has rolled back
		return
	}
	r.starts = append(r.starts, start)
}

func (r *recorder) startsOf(name string) []recordedStart {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(r.starts), func(s recordedStart) bool { return s.name != name })
}

func (r *recorder) Published(events []core.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, event := range events {
		event.Body = bytes.Clone(event.Body) // the application may reuse its buffer
		r.events = append(r.events, event)
	}
}

func (r *recorder) Send(ctx context.Context, messages ...queue.Message) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.sent = append(r.sent, messages...)
	return r.Queue.Send(ctx, messages...)
}

// Observe implements retryproof.Observer.
func (*recorder) Observe(retryproof.Observation) {}

// Start implements retryproof.SpanObserver, to collect the errors of calls and subscribers.
func (r *recorder) Start(ctx context.Context, work retryproof.Observation) (context.Context, func(error)) {
	watched := work.Event == "call" || work.Component == "inbox"
	return ctx, func(err error) {
		if watched && err != nil {
			r.fail(work.Name, err)
		}
	}
}

func (r *recorder) fail(name string, err error) {
	r.t.Logf("retrytest: %s: %v", name, err)

	r.mu.Lock()
	defer r.mu.Unlock()
	r.errs = append(r.errs, fmt.Errorf("%s: %w", name, err))
}
