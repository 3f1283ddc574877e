// Package memory is a queue in memory that behaves as its [Config.Features] say, by
// default as SQS FIFO does: a dedup window, groups, a visibility timeout. It is the queue
// of the simulator and the model that queue/queuetest was written against.
//
// It promises what package queue asks, in the time of the clock that it is
// given: nothing here waits, and Receive returns what is due at the clock's now.
// The order of everything depends on the order of the calls and on the clock
// only, never on a map.
//
// An id is noted in the same step that stores the message, so a Send that was
// rejected notes nothing and can be tried again.
//
// It does not promise to outlive the process. A crash leaves nothing behind.
package memory

import (
	"bytes"
	"container/heap"
	"context"
	"crypto/sha256"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/queue/internal/broker"
)

var _ queue.Queue = (*Queue)(nil)

// SQSFIFO returns the features of an SQS FIFO queue with its default settings.
// Source: docs.aws.amazon.com/AWSSimpleQueueService, "Amazon SQS FIFO queues" and
// "quotas".
func SQSFIFO() queue.Features {
	return queue.Features{
		DedupWindow: 5 * time.Minute, DedupScope: queue.DedupPerQueue, Order: queue.FIFO,
		MaxNackDelay: 12 * time.Hour, Visibility: 30 * time.Second, ExtendsVisibility: true, MaxMessageBytes: 1 << 20,
	}
}

// Config of a [Queue]. The zero value works.
type Config struct {
	// Features are what the queue does, exactly: it is as weak as they say. At exactly its
	// end a window is over and a message due. A queue has one producer's session, which
	// ends with it. Defaults to [SQSFIFO].
	Features *queue.Features
	// ContentBasedDedup compares messages by the SHA-256 of their bodies instead
	// of their ids, as SQS does for a sender that gives no dedup id. A body that
	// carries an attempt count or a time of sending then makes every repeat look
	// new. Defaults to false.
	ContentBasedDedup bool
}

func (c Config) features() queue.Features {
	if c.Features == nil {
		return SQSFIFO()
	}
	return *c.Features
}

func (c Config) validate() error {
	f := c.features()
	var p broker.Problems
	p.Check(f.DedupWindow >= 0, "DedupWindow must be >= 0, is %v", f.DedupWindow)
	p.Check(f.DedupScope >= queue.DedupPerProducer && f.DedupScope <= queue.DedupPerQueue,
		"DedupScope must be one of package queue, is %d", f.DedupScope)
	p.Check(f.Order >= queue.Unordered && f.Order <= queue.FIFO, "Order must be one of package queue, is %d", f.Order)
	p.Check(f.MaxNackDelay >= 0, "MaxNackDelay must be >= 0, is %v", f.MaxNackDelay)
	p.Check(f.Visibility > 0, "Visibility must be > 0, is %v: there is no connection whose end could give back a delivery", f.Visibility)
	p.Check(f.MaxMessageBytes >= 0, "MaxMessageBytes must be >= 0, is %d", f.MaxMessageBytes)
	return p.Err()
}

// Stats is what a queue holds and has seen.
type Stats struct {
	// Depth counts the messages that are stored and not acked, those in flight
	// and those delayed included.
	Depth int
	// InFlight counts the deliveries whose visibility timeout runs.
	InFlight int
	// Delayed counts the messages that wait for the delay of a Nack to pass.
	Delayed int
	// Remembered counts the dedup ids that are inside their window.
	Remembered int
	// Sent counts the messages that were stored, ever.
	Sent int64
	// Dropped counts the Sends that were recognised as repeats, ever.
	Dropped int64
	// Delivered counts the deliveries, repeats included, ever.
	Delivered int64
	// Acked counts the messages that were acked, ever.
	Acked int64
}

// Queue is a queue in memory. Its methods may be called at the same time. Use
// [New] to make one.
type Queue struct {
	clk     clock.Clock
	f       queue.Features
	content bool // dedup by content

	mu       sync.Mutex
	now      time.Time // the latest time seen: a clock that steps back does not undo an expiry
	ids      window
	groups   map[string]*group
	ready    line[*group]      // groups whose head is due, in the order in which they became so
	blocked  timers            // groups whose head is in flight or delayed, soonest first
	receipts map[string]*group // the current deliveries
	turns    uint64            // how often a group was blocked
	stats    Stats
}

// New returns an empty queue on the given clock. The error names all that is
// wrong with the configuration.
func New(clk clock.Clock, cfg Config) (*Queue, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("queue/memory: %w", err)
	}
	return &Queue{
		clk:      clk,
		f:        cfg.features(),
		content:  cfg.ContentBasedDedup,
		ids:      window{until: map[dedupKey]time.Time{}},
		groups:   map[string]*group{},
		receipts: map[string]*group{},
	}, nil
}

// Features implements [queue.Queue].
func (q *Queue) Features() queue.Features { return q.f }

// Send implements [queue.Queue]. It copies the body.
func (q *Queue) Send(ctx context.Context, m queue.Message) error {
	if err := broker.Sendable(ctx, m); err != nil {
		return err
	}
	if most := q.f.MaxMessageBytes; most > 0 && len(m.Body) > most {
		return broker.Permanent(fmt.Sprintf("the body has %d bytes, the queue takes %d", len(m.Body), most), nil)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.advance()
	key := q.dedupKey(m)
	_, repeat := q.ids.until[key]
	if q.f.DedupWindow > 0 && (!repeat || q.f.DedupExtends) {
		q.ids.note(key, q.now.Add(q.f.DedupWindow))
	}
	if repeat {
		q.stats.Dropped++
		return nil
	}
	m.Body = bytes.Clone(m.Body)
	g := q.lane(m.Group)
	g.waiting.push(&message{Message: m, sentAt: q.now})
	if len(g.waiting) == 1 {
		q.ready.push(g)
	}
	q.stats.Sent++
	return nil
}

// lane returns the line in which the next message of a group waits: that of its group, or
// one of its own when several of a group may be in flight.
func (q *Queue) lane(name string) *group {
	if q.f.Order != queue.FIFO {
		name = strconv.FormatInt(q.stats.Sent, 10)
	}
	g := q.groups[name]
	if g == nil {
		g = &group{name: name}
		q.groups[name] = g
	}
	return g
}

func (q *Queue) dedupKey(m queue.Message) dedupKey {
	k := dedupKey{id: m.ID}
	if q.content {
		sum := sha256.Sum256(m.Body)
		k.id = string(sum[:])
	}
	if q.f.DedupScope == queue.DedupPerGroup {
		k.group = m.Group
	}
	return k
}

// Receive implements [queue.Queue]. It never waits. What is due takes turns in the order
// in which it became so.
func (q *Queue) Receive(ctx context.Context, limit int) ([]queue.Delivery, error) {
	if ctx.Err() != nil {
		return nil, nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.advance()
	n := min(limit, len(q.ready))
	if n <= 0 {
		return nil, nil
	}
	out := make([]queue.Delivery, 0, n)
	for range n {
		out = append(out, q.deliver(q.ready.pop()))
	}
	return out, nil
}

func (q *Queue) deliver(g *group) queue.Delivery {
	m := g.waiting[0]
	m.attempt++
	q.stats.Delivered++
	g.receipt = strconv.FormatInt(q.stats.Delivered, 10)
	q.receipts[g.receipt] = g
	q.block(g, q.now.Add(q.f.Visibility))
	d := queue.Delivery{Message: m.Message, Receipt: g.receipt, Attempt: m.attempt, SentAt: m.sentAt}
	d.Body = bytes.Clone(m.Body)
	return d
}

// Ack implements [queue.Queue]. As with SQS FIFO a receipt is current until
// its visibility timeout ends, whether or not the message was delivered again.
func (q *Queue) Ack(_ context.Context, d queue.Delivery) (bool, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.advance()
	g := q.receipts[d.Receipt]
	if g == nil {
		return false, nil
	}
	q.release(g)
	if m := g.waiting.pop(); q.f.DedupEndsAtAck {
		delete(q.ids.until, q.dedupKey(m.Message))
	}
	q.stats.Acked++
	if len(g.waiting) > 0 {
		q.ready.push(g)
	} else {
		delete(q.groups, g.name)
	}
	return true, nil
}

// Nack implements [queue.Queue]. A receipt that is no longer current is not an
// error and changes nothing; a delay below 0 counts as 0.
func (q *Queue) Nack(_ context.Context, d queue.Delivery, delay time.Duration) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.advance()
	g := q.receipts[d.Receipt]
	if g == nil {
		return nil
	}
	q.release(g)
	if delay = min(delay, q.f.MaxNackDelay); delay <= 0 {
		q.ready.push(g)
		return nil
	}
	q.block(g, q.now.Add(delay))
	return nil
}

// Extend implements [queue.Queue].
func (q *Queue) Extend(_ context.Context, d queue.Delivery) (bool, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.advance()
	g := q.receipts[d.Receipt]
	if g == nil || !q.f.ExtendsVisibility {
		return false, nil
	}
	heap.Remove(&q.blocked, g.at)
	q.block(g, q.now.Add(q.f.Visibility))
	return true, nil
}

// Stats returns what the queue holds and has seen, as of the clock's now.
func (q *Queue) Stats() Stats {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.advance()
	s := q.stats
	s.Depth = int(s.Sent - s.Acked)
	s.InFlight = len(q.receipts)
	s.Delayed = len(q.blocked) - s.InFlight
	s.Remembered = len(q.ids.until)
	return s
}

// NextDue is when a Receive finds a message, given no other call before; false when
// there is none to wait for. It lets whoever runs a queue in virtual time skip what
// would find nothing.
func (q *Queue) NextDue() (time.Time, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.advance()
	switch {
	case len(q.ready) > 0:
		return q.now, true
	case len(q.blocked) > 0:
		return q.blocked[0].until, true
	}
	return time.Time{}, false
}

// advance moves the queue to the clock's now: it forgets ids whose window has
// passed and makes groups due whose timeout or delay has.
func (q *Queue) advance() {
	if now := q.clk.Now(); now.After(q.now) {
		q.now = now
	}
	q.ids.forget(q.now)
	for len(q.blocked) > 0 && !q.blocked[0].until.After(q.now) {
		g := q.blocked[0]
		q.release(g)
		q.ready.push(g)
	}
}

func (q *Queue) block(g *group, until time.Time) {
	q.turns++
	g.until, g.turn = until, q.turns
	heap.Push(&q.blocked, g)
}

func (q *Queue) release(g *group) {
	heap.Remove(&q.blocked, g.at)
	delete(q.receipts, g.receipt)
	g.receipt = ""
}
