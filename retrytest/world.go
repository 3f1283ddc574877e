package retrytest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/memory"
)

// world is the state that the replicas of one scenario share.
type world struct {
	plan  plan
	clock skippingClock
	queue *memory.Queue

	// race delivers a duplicate to the second replica.
	race func(fault)

	mu            sync.Mutex
	healed        bool // steps are no longer counted or faulted
	steps         []step
	lines         []string
	failure       error
	published     []queue.Message // without duplicates
	subscriptions []string
}

func newWorld(p plan) (w *world, err error) {
	w = &world{plan: p}

	// Without deduplication or ordering, every duplicate reaches the subscriber.
	features := memory.SQSFIFO()
	features.DedupWindow, features.Order = 0, queue.Unordered
	w.queue, err = memory.New(&w.clock, memory.Config{Features: &features})
	return w, err
}

// reach counts a step and returns its fault, if any.
func (w *world) reach(s step) fault {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.healed {
		return ""
	}

	w.steps = append(w.steps, s)
	for _, planned := range w.plan {
		if planned.step == len(w.steps)-1 {
			return planned.fault
		}
	}
	return ""
}

// heal ends fault injection and returns the steps that were reached.
func (w *world) heal() []step {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.healed = true
	return w.steps
}

func (w *world) note(line string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lines = append(w.lines, line)
}

// fail records a failure from any goroutine. The first one is kept.
func (w *world) fail(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.failure = cmp.Or(w.failure, err)
}

func (w *world) failed() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failure
}

const maxReportLines = 30

// report adds the sequence of steps to a failure.
func (w *world) report(failure error) error {
	w.mu.Lock()
	defer w.mu.Unlock()

	var text strings.Builder
	for i, line := range w.lines {
		if i == 0 {
			text.WriteString("\nshortest failing sequence:")
		}
		if i == maxReportLines {
			fmt.Fprintf(&text, "\n     and %d more steps", len(w.lines)-i)
			break
		}
		fmt.Fprintf(&text, "\n%3d. %s", i+1, line)
	}
	return fmt.Errorf("retrytest: %w%s", failure, &text)
}

func (w *world) skip(d time.Duration) {
	w.clock.skipped.Add(int64(d))
	w.note(fmt.Sprintf("the clock advances by %v", d))
}

func (w *world) events() []queue.Message {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.published)
}

// hasMessages reports whether any subscription has an unacknowledged message.
func (w *world) hasMessages(ctx context.Context) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.subscriptions, func(name string) bool {
		lag, _ := w.queue.Lag(ctx, name) // the in-memory queue cannot fail
		return lag > 0
	})
}

// broker is one replica's connection to the queue.
type broker struct {
	queue.Queue
	replica *replica
}

func (b broker) Send(ctx context.Context, messages ...queue.Message) error {
	if b.replica.crashed() {
		return errCrashed
	}

	w := b.replica.world
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range messages {
		same := func(other queue.Message) bool { return other.ID == m.ID && other.Type == m.Type }
		if !slices.ContainsFunc(w.published, same) {
			w.published = append(w.published, m)
		}
	}
	return b.Queue.Send(ctx, messages...)
}

// Receive never waits, because tasks run one at a time.
func (b broker) Receive(ctx context.Context, name string, limit int, _ time.Duration) ([]queue.Delivery, error) {
	w := b.replica.world
	w.mu.Lock()
	if !slices.Contains(w.subscriptions, name) {
		w.subscriptions = append(w.subscriptions, name)
	}
	w.mu.Unlock()

	deliveries, err := b.Queue.Receive(ctx, name, limit, 0)
	for _, d := range deliveries {
		b.replica.note(fmt.Sprintf("a subscriber receives %q", d.Type))
	}
	return deliveries, err
}

func (b broker) Ack(ctx context.Context, deliveries ...queue.Delivery) (bool, error) {
	if b.replica.crashed() {
		return false, errCrashed
	}
	return b.Queue.Ack(ctx, deliveries...)
}

// skippingClock is the system clock plus skipped time, so that leases expire without waiting.
// Timeouts and sleeps take real time, because they bound real I/O.
type skippingClock struct{ skipped atomic.Int64 }

func (c *skippingClock) Now() time.Time {
	return clock.System().Now().Add(time.Duration(c.skipped.Load()))
}

func (c *skippingClock) Sleep(ctx context.Context, d time.Duration) error {
	return clock.System().Sleep(ctx, d)
}

func (c *skippingClock) WithTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return clock.System().WithTimeout(ctx, d)
}
