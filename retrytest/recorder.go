package retrytest

import (
	"bytes"
	"cmp"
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
	"github.com/retryproof/retryproof/internal/entropy"
	sagastep "github.com/retryproof/retryproof/internal/step"
	"github.com/retryproof/retryproof/queue"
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
// they were published. It covers every topic, and runs no subscriber.
func (e *Env[Tx]) Published(types ...string) []retryproof.Event {
	e.env.t.Helper()
	return e.env.published(e.env.topics.all(), types)
}

// PublishedTo is like [Env.Published] for one topic. The default topic has the empty name. The test
// fails if the topic is not defined.
func (e *Env[Tx]) PublishedTo(name string, types ...string) []retryproof.Event {
	e.env.t.Helper()
	return e.env.published([]*topic{e.env.topic(name)}, types)
}

// Send puts messages on a topic as another producer would, and [Env.Drain] delivers them. The default
// topic has the empty name. A message's ID defaults to a random one, and its group to the ID. The test
// fails if the topic is not defined.
func (e *Env[Tx]) Send(name string, messages ...queue.Message) {
	e.env.t.Helper()
	e.env.send(name, messages)
}

func (e *environment) send(name string, messages []queue.Message) {
	e.t.Helper()
	to := e.topic(name)
	e.drain("relay") // this creates the subscriptions, which would otherwise miss the messages

	for _, m := range messages {
		m.ID = cmp.Or(m.ID, entropy.Token(entropy.System()))
		m.Group = cmp.Or(m.Group, m.ID)
		e.must(to.Queue.Send(e.t.Context(), m))
	}
}

func (e *environment) topic(name string) *topic {
	e.t.Helper()
	found, err := e.topics.find(name)
	e.must(err)
	return found
}

// published implements [Env.Published]. The recorder has every event that was passed to Publish, even
// in a transaction that rolled back. So this runs the relays, and keeps the events that have reached
// the queue of one of the topics.
func (e *environment) published(topics []*topic, types []string) []retryproof.Event {
	e.t.Helper()
	e.drain("relay") // only committed events reach the queue

	r := e.recorder
	r.mu.Lock()
	defer r.mu.Unlock()

	// Match each sent message with one recorded event. A retried transaction publishes the same events
	// again, and only its last run has committed, so go through the events from newest to oldest.
	var events []retryproof.Event
	unmatched := map[string][]queue.Message{}
	for _, topic := range topics {
		unmatched[topic.name] = topic.sentMessages()
	}
	for _, event := range slices.Backward(r.events) {
		id := e.control.DB.ID().Name(event.ID)
		i := slices.IndexFunc(unmatched[event.topic], func(m queue.Message) bool {
			return m.ID == id && m.Type == event.Type && bytes.Equal(m.Body, event.Body)
		})
		if i < 0 {
			continue
		}
		unmatched[event.topic] = slices.Delete(unmatched[event.topic], i, i+1)
		if len(types) == 0 || slices.Contains(types, event.Type) {
			events = append(events, retryproof.Event(event.Event))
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

// recorder is the observer and the control.Recorder of an [Env].
type recorder struct {
	t testing.TB

	mu     sync.Mutex
	starts []recordedStart // committed or not
	events []recordedEvent // committed or not
	errs   []error
}

type recordedEvent struct {
	core.Event
	topic string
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

func (r *recorder) Published(topic string, events []core.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, event := range events {
		event.Body = bytes.Clone(event.Body) // the application may reuse its buffer
		r.events = append(r.events, recordedEvent{Event: event, topic: topic})
	}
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
