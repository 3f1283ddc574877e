package queuetest

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/clock/clocktest"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
)

// mutant is queue/memory with one deliberate defect.
type mutant struct {
	defect   string
	caughtBy string // the case that must fail
	open     Open
}

// largest is the body size limit of the mutants.
const largest = 128 << 10

// fault describes a mutant's defect. The zero value is a correct driver.
type fault struct {
	// declares changes both the declared and the actual features; does changes only the actual ones.
	declares, does func(*queue.Features)
	// byContent compares bodies instead of ids.
	byContent bool
	// These functions replace the queue's methods.
	send    func(ctx context.Context, q *state, m queue.Message) error
	receive func(ctx context.Context, q *state, limit int) ([]queue.Delivery, error)
	ack     func(ctx context.Context, q *state, d queue.Delivery) (bool, error)
	nack    func(ctx context.Context, q *state, d queue.Delivery, delay time.Duration) error
	// wrap replaces the whole queue, for defects that involve batches or subscriptions.
	wrap func(queue.Queue) queue.Queue
	// deliver modifies each delivery.
	deliver func(q *state, d *queue.Delivery)
	// volatile makes a restart lose everything except state.backup.
	volatile bool
}

// state is the underlying queue and the fault's scratch data.
type state struct {
	queue.Queue
	subscription string // of the current Receive
	restarts     int
	count        map[string]int
	sent         map[string]queue.Message
	receipts     map[string]string
	backup       []queue.Message
}

func (q *state) take(ctx context.Context, limit int) ([]queue.Delivery, error) {
	return q.Receive(ctx, q.subscription, limit, 0)
}

// noID stands for the missing ID of another producer's message, which Send would reject.
const noID = "no-id:"

func (f fault) open(t testing.TB, w Windows) Driver {
	declared := memory.SQSFIFO()
	declared.DedupWindow, declared.Visibility, declared.MaxMessageBytes = w.DedupWindow, w.Visibility, largest
	if f.declares != nil {
		f.declares(&declared)
	}
	does := declared
	if f.does != nil {
		f.does(&does)
	}
	clk := clocktest.New(time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC))
	q := &state{count: map[string]int{}, sent: map[string]queue.Message{}, receipts: map[string]string{}}
	var d queue.Queue = &driver{state: q, fault: f, features: declared}
	if f.wrap != nil {
		d = f.wrap(d)
	}

	start := func(t testing.TB) queue.Queue {
		var err error
		if q.Queue == nil || f.volatile {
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
	restart := func(t testing.TB) queue.Queue {
		q.restarts++
		return start(t)
	}

	return Driver{
		Queue:   start(t),
		Advance: clk.Advance,
		Reopen:  restart,
		Crash:   restart,
		Replica: func(testing.TB) queue.Queue {
			if f.wrap != nil {
				return f.wrap(q.Queue)
			}
			return d
		},
		Silence: func() { q.count["silent"]++ },
		Inject: func(t testing.TB, m queue.Message) {
			m.ID, m.Group = cmp.Or(m.ID, noID+rand.Text()), "other"
			if err := q.Send(t.Context(), m); err != nil {
				t.Fatal(err)
			}
		},
	}
}

// driver applies a fault to a queue, serializing all calls.
type driver struct {
	*state
	fault
	features queue.Features
	mu       sync.Mutex
}

func (q *driver) Features() queue.Features { return q.features }

func (q *driver) Send(ctx context.Context, ms ...queue.Message) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.send != nil {
		return queue.SendEach(ms, func(m queue.Message) error { return q.send(ctx, q.state, m) })
	}
	return q.Queue.Send(ctx, ms...)
}

func (q *driver) Receive(ctx context.Context, name string, limit int, _ time.Duration) ([]queue.Delivery, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.subscription = name
	if q.receive != nil {
		return q.receive(ctx, q.state, limit)
	}
	ds, err := q.take(ctx, limit)
	for i := range ds {
		if strings.HasPrefix(ds[i].ID, noID) {
			ds[i].ID = ""
		}
		if q.deliver != nil {
			q.deliver(q.state, &ds[i])
		}
	}
	return ds, err
}

func (q *driver) Ack(ctx context.Context, ds ...queue.Delivery) (bool, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.ack != nil {
		return q.ack(ctx, q.state, ds[0]) // the cases that catch these mutants ack one at a time
	}
	return q.Queue.Ack(ctx, ds...)
}

func (q *driver) Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.nack != nil {
		return q.nack(ctx, q.state, d, delay)
	}
	return q.Queue.Nack(ctx, d, delay)
}
