// Package mutants holds queue drivers that are each wrong in one place. They
// judge the suite of queue/queuetest: it must reject every one of them. A suite
// that lets one pass has lost a case.
//
// Each wraps queue/memory, which passes.
package mutants

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
	"github.com/retryproof/retryproof/queue/queuetest"
)

// Mutant is one wrong driver.
type Mutant struct {
	// Name says what is wrong.
	Name string
	// CaughtBy is a case of the suite that must fail.
	CaughtBy string
	// Open opens the driver.
	Open queuetest.Open
}

// All returns the saboteurs.
func All() []Mutant {
	return slices.Concat(aboutRepeats, aboutGroups, aboutReceipts, aboutMessages, aboutRestarts, boasters)
}

// Honest opens queue/memory as it is, with a restart that keeps everything.
var Honest = fault{}.open

// HonestWith is Honest with other features.
func HonestWith(change func(*queue.Features)) queuetest.Open { return fault{declares: change}.open }

// largest is the largest body that the honest driver takes.
const largest = 128 << 10

// fault is what a driver does otherwise than the honest one, which has none of this.
type fault struct {
	// declares changes the features that it says it has, and does those that it has beyond that.
	declares, does func(*queue.Features)
	// byContent compares bodies instead of ids.
	byContent bool
	// These take the place of its methods.
	send    func(ctx context.Context, q *state, m queue.Message) error
	receive func(ctx context.Context, q *state, limit int) ([]queue.Delivery, error)
	ack     func(ctx context.Context, q *state, d queue.Delivery) (bool, error)
	nack    func(ctx context.Context, q *state, d queue.Delivery, delay time.Duration) error
	// deliver sees each delivery on its way out, and may change it.
	deliver func(q *state, d *queue.Delivery)
	// forgets says that a restart empties the queue; then state.backup is sent again.
	forgets bool
}

// state is the honest queue, and what a fault remembers beside it.
type state struct {
	queue.Queue
	count    map[string]int
	sent     map[string]queue.Message
	receipts map[string]string
	backup   []queue.Message
}

func (f fault) open(t testing.TB, w queuetest.Windows) queuetest.Driver {
	says := memory.SQSFIFO()
	says.DedupWindow, says.Visibility, says.MaxMessageBytes = w.DedupWindow, w.Visibility, largest
	if f.declares != nil {
		f.declares(&says)
	}
	does := says
	if f.does != nil {
		f.does(&does)
	}
	clk := clocktest.New(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
	q := &state{count: map[string]int{}, sent: map[string]queue.Message{}, receipts: map[string]string{}}
	d := &driver{state: q, fault: f, features: says}
	start := func(t testing.TB) queue.Queue {
		var err error
		if q.Queue == nil || f.forgets {
			q.Queue, err = memory.New(clk, memory.Config{Features: &does, ContentBasedDedup: f.byContent})
		}
		for _, m := range q.backup {
			err = errors.Join(err, q.Send(t.Context(), m))
		}
		if err != nil {
			t.Fatal(err)
		}
		return d
	}
	return queuetest.Driver{Queue: start(t), Advance: clk.Advance, Reopen: start}
}

// driver is a queue with a fault, which runs for one caller at a time.
type driver struct {
	*state
	fault
	features queue.Features
	mu       sync.Mutex
}

func (q *driver) Features() queue.Features { return q.features }

func (q *driver) Send(ctx context.Context, m queue.Message) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.send != nil {
		return q.send(ctx, q.state, m)
	}
	return q.Queue.Send(ctx, m)
}

func (q *driver) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.receive != nil {
		return q.receive(ctx, q.state, limit)
	}
	ds, err := q.Queue.Receive(ctx, limit)
	if q.deliver != nil {
		for i := range ds {
			q.deliver(q.state, &ds[i])
		}
	}
	return ds, err
}

func (q *driver) Ack(ctx context.Context, d queue.Delivery) (bool, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ack != nil {
		return q.ack(ctx, q.state, d)
	}
	return q.Queue.Ack(ctx, d)
}

func (q *driver) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.nack != nil {
		return q.nack(ctx, q.state, d, delay)
	}
	return q.Queue.Nack(ctx, d, delay)
}
