// Package memory is an in-memory queue for tests and simulation. It loses its messages when the
// process exits.
//
// It behaves like SQS FIFO by default and can model weaker brokers; see [Config]. Its behaviour
// depends only on the order of calls and on the injected clock.
//
// Like the API for driver authors, this package may change in a minor release.
package memory

import (
	"context"
	"crypto/sha256"
	"fmt"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

var _ queue.Queue = (*Queue)(nil)

// SQSFIFO returns the features of an SQS FIFO queue with default settings.
// Source: Amazon SQS Developer Guide, "FIFO queues" and "Quotas".
func SQSFIFO() queue.Features {
	return queue.Features{
		DedupWindow:       5 * time.Minute,
		DedupScope:        queue.DedupPerQueue,
		Order:             queue.FIFO,
		MaxNackDelay:      12 * time.Hour,
		Visibility:        30 * time.Second,
		ExtendsVisibility: true,
		MaxMessageBytes:   1 << 20,
	}
}

// Config configures a [Queue]. The zero value is valid.
type Config struct {
	// Features is the behaviour to model. Visibility must be positive. Defaults to [SQSFIFO].
	Features *queue.Features

	// ContentBasedDedup deduplicates by the SHA-256 of the body instead of by Source, Type and ID,
	// like SQS's ContentBasedDeduplication.
	ContentBasedDedup bool
}

func validate(f queue.Features) error {
	var p core.Problems
	p.Check(f.DedupWindow >= 0, "DedupWindow must not be negative, got %v", f.DedupWindow)
	p.Check(f.DedupScope >= queue.DedupPerProducer && f.DedupScope <= queue.DedupPerQueue,
		"unknown DedupScope %d", f.DedupScope)
	p.Check(f.Order >= queue.Unordered && f.Order <= queue.FIFO, "unknown Order %d", f.Order)
	p.Check(f.MaxNackDelay >= 0, "MaxNackDelay must not be negative, got %v", f.MaxNackDelay)
	p.Check(f.Visibility > 0, "Visibility must be positive, got %v", f.Visibility)
	p.Check(f.MaxMessageBytes >= 0, "MaxMessageBytes must not be negative, got %d", f.MaxMessageBytes)
	return p.Err()
}

// Stats holds a queue's counters. Sent and Dropped count each message once; the others are summed
// over the subscriptions.
type Stats struct {
	Depth     int   // unacknowledged messages, including those in flight or delayed
	Sent      int64 // messages stored
	Dropped   int64 // duplicates dropped
	Delivered int64 // deliveries, including redeliveries
}

// Queue is an in-memory [queue.Queue].
type Queue struct {
	clock     clock.Clock
	features  queue.Features
	byContent bool

	mu sync.Mutex
	// now is the latest time read from the clock. It never decreases, so a clock that steps back
	// cannot undo an expiry.
	now  time.Time
	seen window
	// subscriptions initially holds one unnamed subscription. It stores the messages that are sent
	// before any Subscribe, and the first Subscribe takes it over.
	subscriptions []*subscription
	changed       broker.Signal
	stats         Stats
}

type subscription struct {
	*broker.Scheduler
	name  string
	depth int
}

// New returns an empty queue that takes its time from clk.
func New(clk clock.Clock, cfg Config) (*Queue, error) {
	features := SQSFIFO()
	if cfg.Features != nil {
		features = *cfg.Features
	}
	if err := validate(features); err != nil {
		return nil, fmt.Errorf("queue/memory: %w", err)
	}

	return &Queue{
		clock:         clk,
		features:      features,
		byContent:     cfg.ContentBasedDedup,
		seen:          window{until: map[dedupKey]time.Time{}},
		subscriptions: []*subscription{{Scheduler: broker.NewScheduler(features.Visibility, "")}},
	}, nil
}

// Features implements [queue.Queue]: it returns Config.Features, or [SQSFIFO] by default.
func (q *Queue) Features() queue.Features { return q.features }

// Send implements [queue.Queue]: it adds a copy of each message to every subscription, unless the
// message is a duplicate within the deduplication window.
func (q *Queue) Send(ctx context.Context, messages ...queue.Message) error {
	q.lock()
	defer q.mu.Unlock()

	return queue.SendEach(messages, func(m queue.Message) error {
		err := broker.Sendable(ctx, m)
		if err == nil && q.features.MaxMessageBytes > 0 {
			err = broker.CheckSize(len(m.Body), q.features.MaxMessageBytes)
		}
		if err == nil {
			q.store(m)
		}
		return err
	})
}

// store adds m to every subscription, unless it is a duplicate within the deduplication window.
// q.mu must be held.
func (q *Queue) store(m queue.Message) {
	key := q.dedupKey(m)
	_, duplicate := q.seen.until[key]
	if q.features.DedupWindow > 0 && (!duplicate || q.features.DedupExtends) {
		q.seen.add(key, q.now.Add(q.features.DedupWindow))
	}
	if duplicate {
		q.stats.Dropped++
		return
	}

	// Only a FIFO queue makes a message wait for its group. An empty group is delivered
	// independently.
	group := ""
	if q.features.Order == queue.FIFO {
		group = m.Group
	}
	delivery := queue.Delivery{Message: broker.Clone(m), SentAt: q.now}
	for _, s := range q.subscriptions {
		s.Add(&broker.Entry{Delivery: delivery}, group)
		s.depth++
	}
	q.stats.Sent++
	q.changed.Notify()
}

// dedupKey returns what identifies duplicates of m: its source, type and ID, or else a hash of its
// body. With queue.DedupPerGroup, the key also includes its group.
func (q *Queue) dedupKey(m queue.Message) dedupKey {
	key := dedupKey{source: m.Source, kind: m.Type, id: m.ID}
	if q.byContent {
		sum := sha256.Sum256(m.Body)
		key = dedupKey{id: string(sum[:])}
	}
	if q.features.DedupScope == queue.DedupPerGroup {
		key.group = m.Group
	}
	return key
}

// Subscribe implements [queue.Queue]: it creates the subscription unless it exists. Only the
// queue's first subscription receives messages that were sent before it was created.
func (q *Queue) Subscribe(_ context.Context, name string) error {
	if err := broker.CheckSubscription(name); err != nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()

	// A new queue has one unnamed subscription that collects early messages. The first name takes
	// it over.
	if first := q.subscriptions[0]; first.name == "" {
		first.name = name
	} else if q.find(name) == nil {
		scheduler := broker.NewScheduler(q.features.Visibility, "")
		q.subscriptions = append(q.subscriptions, &subscription{Scheduler: scheduler, name: name})
	}
	return nil
}

// find returns the named subscription, or nil. Before the first Subscribe it returns the initial
// unnamed subscription, whatever the name.
func (q *Queue) find(name string) *subscription {
	for _, s := range q.subscriptions {
		if s.name == name || s.name == "" {
			return s
		}
	}
	return nil
}

// Receive implements [queue.Queue]. It blocks only on the system clock; with any other clock it
// returns immediately, so that a test in virtual time never waits in real time.
//
// It creates the subscription if necessary, and returns up to limit of its messages as soon as one
// is ready. It returns none if wait passes or ctx ends first.
func (q *Queue) Receive(ctx context.Context, name string, limit int, wait time.Duration) ([]queue.Delivery, error) {
	if err := q.Subscribe(ctx, name); err != nil {
		return nil, err
	}
	if q.clock != clock.System() {
		wait = 0
	}

	q.lock()
	defer q.mu.Unlock()
	s, deadline := q.find(name), q.now.Add(wait)
	for limit > 0 && ctx.Err() == nil {
		if out := s.Take(limit); len(out) > 0 || !q.now.Before(deadline) {
			for i := range out {
				out[i].Subscription = name
			}
			q.stats.Delivered += int64(len(out))
			return out, nil
		}

		// Sleep until the queue changes, a redelivery is due, or the wait is over.
		pause, changed := deadline.Sub(q.now), q.changed.Next()
		if due, ok := s.NextDue(); ok {
			pause = min(pause, due.Sub(q.now))
		}
		q.mu.Unlock()
		broker.Sleep(ctx, pause, changed)
		q.lock()
	}
	return nil, nil
}

// Leave implements [queue.Queue]. It does nothing, because any receiver can get any message.
func (q *Queue) Leave(context.Context, string) error { return nil }

// Ack implements [queue.Queue]: it removes the messages from their subscription, and returns false
// if any receipt is stale.
func (q *Queue) Ack(_ context.Context, deliveries ...queue.Delivery) (bool, error) {
	return q.each(deliveries, func(s *subscription, receipt string) bool {
		e := s.Ack(receipt)
		if e == nil {
			return false
		}
		if q.features.DedupEndsAtAck {
			delete(q.seen.until, q.dedupKey(e.Message))
		}
		s.depth--
		return true
	}), nil
}

// Nack implements [queue.Queue]: it makes the message deliverable again after delay, as measured by
// the queue's clock.
func (q *Queue) Nack(_ context.Context, d queue.Delivery, delay time.Duration) error {
	q.each([]queue.Delivery{d}, func(s *subscription, receipt string) bool {
		return s.Nack(receipt, min(delay, q.features.MaxNackDelay)) != nil
	})
	return nil
}

// Extend implements [queue.Queue]: it restarts the visibility timeout of the deliveries. It returns
// false if a receipt is stale or Features.ExtendsVisibility is not set.
func (q *Queue) Extend(_ context.Context, deliveries ...queue.Delivery) (bool, error) {
	return q.features.ExtendsVisibility && q.each(deliveries, (*subscription).Extend), nil
}

// each calls update with the subscription and receipt of every delivery, and reports whether all
// calls returned true, meaning that no receipt was stale.
func (q *Queue) each(deliveries []queue.Delivery, update func(s *subscription, receipt string) bool) bool {
	q.lock()
	defer q.mu.Unlock()

	current := true
	for _, d := range deliveries {
		if s := q.find(d.Subscription); s == nil || !update(s, d.Receipt) {
			current = false
		}
	}
	q.changed.Notify()
	return current
}

// Lag implements [queue.Queue]: it returns the exact number of the subscription's unacknowledged
// messages.
func (q *Queue) Lag(_ context.Context, name string) (int64, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if s := q.find(name); s != nil {
		return int64(s.depth), nil
	}
	return 0, nil
}

// Stats returns the current counters.
func (q *Queue) Stats() Stats {
	q.lock()
	defer q.mu.Unlock()

	stats := q.stats
	for _, s := range q.subscriptions {
		stats.Depth += s.depth
	}
	return stats
}

// NextDue returns the earliest time at which a subscription has a message to deliver, or false if
// the queue is empty. A simulation uses it to skip idle time.
func (q *Queue) NextDue() (next time.Time, found bool) {
	q.lock()
	defer q.mu.Unlock()

	for _, s := range q.subscriptions {
		if due, ok := s.NextDue(); ok && (!found || due.Before(next)) {
			next, found = due, true
		}
	}
	return next, found
}

// lock acquires q.mu, reads the clock, and expires the deduplication keys, visibility timeouts and
// Nack delays that are due.
func (q *Queue) lock() {
	q.mu.Lock()
	if now := q.clock.Now(); now.After(q.now) {
		q.now = now
	}
	q.seen.expire(q.now)
	for _, s := range q.subscriptions {
		s.Advance(q.now)
	}
}
