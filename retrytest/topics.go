package retrytest

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
)

// topics holds the in-memory queues that replace the application's brokers.
type topics struct {
	clock    clock.Clock
	features *queue.Features // nil for the defaults of package memory

	mu     sync.Mutex
	opened []*topic
}

// topic is the queue of one topic. It records what the application sends, so the test itself sends
// through the embedded Queue.
type topic struct {
	*memory.Queue
	name string // empty for the default topic

	mu   sync.Mutex
	sent []queue.Message
}

// open returns the named topic, and creates it if no replica has defined it yet.
func (ts *topics) open(name string) *topic {
	ts.mu.Lock()
	defer ts.mu.Unlock()

	for _, t := range ts.opened {
		if t.name == name {
			return t
		}
	}
	q, err := memory.New(ts.clock, memory.Config{Features: ts.features})
	if err != nil {
		panic(err) // only this package sets the configuration
	}
	t := &topic{Queue: q, name: name}
	ts.opened = append(ts.opened, t)
	return t
}

func (ts *topics) all() []*topic {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return slices.Clone(ts.opened)
}

func (ts *topics) find(name string) (*topic, error) {
	for _, t := range ts.all() {
		if t.name == name {
			return t, nil
		}
	}
	return nil, fmt.Errorf("the application has not called Client.Topic with the name %q", name)
}

// delivered returns the number of deliveries so far, on all topics.
func (ts *topics) delivered() (n int64) {
	for _, t := range ts.all() {
		n += t.Stats().Delivered
	}
	return n
}

func (t *topic) Send(ctx context.Context, messages ...queue.Message) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sent = append(t.sent, messages...)
	return t.Queue.Send(ctx, messages...)
}

func (t *topic) sentMessages() []queue.Message {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.sent)
}

// distinctEvents returns the sent messages without their duplicates.
func (t *topic) distinctEvents() (events []queue.Message) {
	for _, m := range t.sentMessages() {
		same := func(other queue.Message) bool { return other.ID == m.ID && other.Type == m.Type }
		if !slices.ContainsFunc(events, same) {
			events = append(events, m)
		}
	}
	return events
}
