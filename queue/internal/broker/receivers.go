package broker

import (
	"context"
	"crypto/rand"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/queue"
)

// ErrClosed is the error of a call on a closed queue.
var ErrClosed = Unavailable("queue is closed", nil)

// Receivers implements Receive, Leave, Ack, Nack and Extend of queue.Queue for a partitioned broker. A
// driver embeds it under an unexported name.
type Receivers struct {
	visibility, maxNackDelay time.Duration
	join                     Join

	mu     sync.Mutex
	byName map[string]*Receiver
	closed bool

	closing sync.WaitGroup // the receivers that are still releasing their partitions
}

// Join creates the [Feed] that supplies r with a subscription's messages. It must not block. It is
// called by the first Receive, so that a process that only sends owns no partitions.
type Join func(subscription string, r *Receiver) (Feed, error)

// NewReceivers returns Receivers that redeliver an unacknowledged message after visibility.
func NewReceivers(visibility, maxNackDelay time.Duration, join Join) *Receivers {
	return &Receivers{visibility: visibility, maxNackDelay: maxNackDelay, join: join, byName: map[string]*Receiver{}}
}

// Receive implements queue.Queue: it returns up to limit buffered messages of the named
// subscription, blocking for at most wait. The first call starts the subscription's [Feed].
func (rs *Receivers) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	if limit <= 0 || ctx.Err() != nil {
		return nil, nil //nolint:nilerr // required by queue.Queue
	}
	r, err := rs.start(name)
	if err != nil {
		return nil, err
	}
	return r.receive(ctx, limit, wait)
}

// start returns the receiver of the named subscription. The first call creates it, and has the
// driver start feeding it from the broker.
func (rs *Receivers) start(name string) (*Receiver, error) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	if rs.closed {
		return nil, ErrClosed
	}
	if r := rs.byName[name]; r != nil {
		return r, nil
	}

	err := CheckSubscription(name)
	if err != nil {
		return nil, err
	}
	// Receipts get a random prefix, so that one from another receiver never matches.
	r := &Receiver{
		name:      name,
		saving:    make(chan struct{}, 1),
		scheduler: NewScheduler(rs.visibility, rand.Text()[:10]+"-"),
	}
	if r.feed, err = rs.join(name, r); err != nil {
		return nil, Unavailable("cannot start subscription "+name, err)
	}

	rs.byName[name] = r
	return r, nil
}

// Leave implements queue.Queue: it saves the subscription's checkpoints, releases its partitions and
// discards its buffer. If ctx ends first, that continues in the background.
func (rs *Receivers) Leave(ctx context.Context, name string) error {
	rs.mu.Lock()
	r := rs.byName[name]
	if r == nil {
		rs.mu.Unlock()
		return nil
	}
	delete(rs.byName, name)
	rs.closing.Add(1)
	rs.mu.Unlock()

	_, err := Await(ctx, func() (struct{}, error) {
		defer rs.closing.Done()
		r.close()
		return struct{}{}, nil
	})
	if err != nil {
		return Unknown("the broker has not confirmed leaving subscription "+name, err)
	}
	return nil
}

func (rs *Receivers) find(name string) *Receiver {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.byName[name]
}

// Ack implements queue.Queue: it removes the messages from the buffer and schedules a save of the
// checkpoints. current is false if a receipt was stale or an acknowledgement failed.
func (rs *Receivers) Ack(_ context.Context, deliveries ...queue.Delivery) (current bool, err error) {
	current = true
	for _, d := range deliveries {
		var e *Entry
		if r := rs.find(d.Subscription); r != nil {
			e = r.ack(d.Receipt)
		}

		if e == nil {
			current = false
		} else if e.OnAck != nil {
			if cause := e.OnAck(); cause != nil {
				current, err = false, Unknown("acknowledgement may not have reached the broker", cause)
			}
		}
	}
	return current, err
}

// Nack implements queue.Queue: it keeps the message in this process's buffer and redelivers it
// after delay, which is capped. The delay ends early if the partition moves to another process.
func (rs *Receivers) Nack(_ context.Context, d queue.Delivery, delay time.Duration) error {
	if r := rs.find(d.Subscription); r != nil {
		r.lock()
		defer r.mu.Unlock()
		r.scheduler.Nack(d.Receipt, min(delay, rs.maxNackDelay))
		r.changed.Notify()
	}
	return nil
}

// Extend implements queue.Queue: it restarts the in-process visibility timeout of each delivery,
// and returns false if any receipt is stale.
func (rs *Receivers) Extend(_ context.Context, deliveries ...queue.Delivery) (bool, error) {
	extended := 0
	for _, d := range deliveries {
		if r := rs.find(d.Subscription); r != nil {
			r.lock()
			if r.scheduler.Extend(d.Receipt) {
				extended++
			}
			r.mu.Unlock()
		}
	}
	return extended == len(deliveries), nil
}

// Close stops all subscriptions and wakes blocked receivers. It may be called more than once.
func (rs *Receivers) Close() {
	rs.mu.Lock()
	for _, r := range rs.byName {
		rs.closing.Go(r.close)
	}
	rs.byName, rs.closed = nil, true
	rs.mu.Unlock()

	rs.closing.Wait()
}

// Buffered returns the number of a subscription's unacknowledged messages in this process. It is a
// function because drivers embed Receivers, so a method would become part of their public API.
func Buffered(rs *Receivers, name string) int {
	r := rs.find(name)
	if r == nil {
		return 0
	}
	r.mu.Lock()
	defer r.mu.Unlock()

	n := 0
	// Every message group is either ready for delivery, or blocked by a delivery or a delay.
	for _, g := range slices.Concat(r.scheduler.ready, r.scheduler.blocked) {
		n += len(g.entries)
	}
	return n
}
