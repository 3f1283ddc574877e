// Package inbox implements the transactional inbox. A message's identity commits with the handler's
// writes, so a redelivery has no effect. It is tested through retryproof.Client.Subscribe.
//
// Guarantees:
//   - A message takes effect once per subscription, for as long as its identity is retained.
//   - A message is acknowledged only after it was applied, or stored whole as a dead letter.
//   - Messages share a transaction, but only a failure in a separate one counts against a message.
//   - A timeout, hang, panic or runtime.Goexit in the handler counts as an ordinary failure, and a
//     message that keeps terminating the process is dead-lettered.
//   - Retries of messages that timed out use at most half of the workers.
//   - A slow handler keeps its delivery if the queue can extend it and ExtendOnce runs.
//
// Order depends on the queue. A failing message blocks its group until it is applied or
// dead-lettered.
//
// Crash points: before the commit, the message is redelivered and handled normally. After the
// commit or the dead letter is written, it is redelivered, recognized and acknowledged.
package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// Batch holds messages for one transaction.
type Batch struct {
	Deliveries []queue.Delivery

	// DryRun makes the handler roll back with [ErrDryRun] after it has handled a new message.
	DryRun bool

	// FallbackID identifies a redriven message that has no ID.
	FallbackID string

	// First is set by a successful handler. It is false for each duplicate.
	First []bool

	// Current is the message whose code the handler is running, or was running when it failed.
	Current atomic.Pointer[queue.Delivery]

	// Overhead is set by a successful handler to the time that it took to begin and commit. A smaller
	// batch would not shorten that.
	Overhead time.Duration
}

// Handler applies a batch atomically.
type Handler func(ctx context.Context, b *Batch) error

// ErrDryRun is the result of a successful [Batch.DryRun].
var ErrDryRun = errors.New("rolled back: the message was handled only to check for an outage")

// ErrUnknownType marks a message that a newer release may understand. It is delivered
// Config.MaxAttempts times and then dead-lettered, whether or not other messages succeed.
var ErrUnknownType error = &core.Error{
	Outcome: core.NotDone,
	Code:    core.CodePermanent,
	Message: "unknown message type",
	Hint:    "redrive it after upgrading",
}

// Config configures a [Consumer]. Fields without a default are required.
type Config struct {
	// Timeout limits the handling of one batch. It must be below the queue's visibility timeout,
	// unless the queue can extend deliveries. Defaults to 80% of that timeout, or 24 seconds.
	Timeout time.Duration

	// MaxAttempts is the number of deliveries before a message may be dead-lettered. Defaults to 20.
	MaxAttempts int

	// MaxBatch is the maximum number of messages in a transaction.
	MaxBatch int

	// Concurrency is the maximum number of concurrent calls of RunOnce.
	Concurrency int

	// Poison is shared by the consumers of one subscription.
	Poison *poison.Detector

	Clock   clock.Clock
	Logger  *slog.Logger
	Observe func(event string, d queue.Delivery)
}

// The events passed to Config.Observe.
const (
	ObservedApplied      = "applied"
	ObservedDuplicate    = "duplicate"
	ObservedFailed       = "failed"
	ObservedDeadLettered = "dead_lettered"
	ObservedLate         = "late" // the delivery expired before it was acknowledged
)

const (
	// The range of the delay before a failed message is redelivered.
	minBackoff = time.Second
	maxBackoff = time.Minute

	// callTimeout limits each call to the queue, and to the store outside a handler.
	callTimeout = 10 * time.Second

	// How long Receive blocks in a background loop, and when RunOnce is called directly.
	loopWait   = 10 * time.Second
	directWait = 250 * time.Millisecond

	// batchTarget is how long a batch should hold its locks at most.
	batchTarget = 250 * time.Millisecond

	// growthPause is how long batches stay small after one has failed as a whole, as in a deadlock.
	growthPause = 30 * time.Second
)

// Consumer handles the messages of a subscription. It is safe for concurrent use.
type Consumer struct {
	source   queue.Queue
	features queue.Features
	records  Records
	handle   Handler
	config   Config
	held     held

	subscribed atomic.Bool
	stalled    atomic.Bool // a message is running out of attempts, and none has succeeded since

	streaks streaks
	slow    slowMessages

	// hung holds the content digests of the messages whose abandoned handlers are still running.
	hung sync.Map //nolint:forbidigo // empty in the simulator, which abandons no handler

	mu        sync.Mutex
	size      int // of the next batch
	growAfter time.Time
}

// New returns a consumer for the subscription that records names.
func New(source queue.Queue, records Records, handle Handler, config Config) (*Consumer, error) {
	features := source.Features()
	config.MaxAttempts = cmp.Or(config.MaxAttempts, 20)
	config.Timeout = cmp.Or(config.Timeout, cmp.Or(features.Visibility, 30*time.Second)/5*4)

	limited := features.Visibility > 0 && !features.ExtendsVisibility
	if config.Timeout <= 0 || limited && config.Timeout >= features.Visibility {
		return nil, store.Invalid(fmt.Sprintf(
			"retryproof: WithHandlerTimeout is %v; it must be positive and below the queue's visibility timeout of %v",
			config.Timeout, features.Visibility))
	}
	return &Consumer{source: source, features: features, records: records, handle: handle, config: config, size: 1}, nil
}

func (c *Consumer) bound(ctx context.Context) (context.Context, context.CancelFunc) {
	return c.config.Clock.WithTimeout(ctx, callTimeout)
}

// Subscribe creates the subscription at the queue, unless this consumer already has.
func (c *Consumer) Subscribe(ctx context.Context) error {
	if c.subscribed.Load() {
		return nil
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	if err := c.source.Subscribe(ctx, c.records.Name()); err != nil {
		return fmt.Errorf("create subscription %s: %w", c.records.Name(), err)
	}
	c.subscribed.Store(true)
	return nil
}

// RunOnce handles the messages of one Receive. It counts those that were acknowledged or delayed,
// even after a failure, so that the worker does not slow down for the next ones.
func (c *Consumer) RunOnce(ctx context.Context) (int, error) {
	deliveries, err := c.receive(ctx)
	if err != nil || len(deliveries) == 0 {
		return 0, err
	}

	r := &round{Consumer: c, pending: deliveries, began: c.config.Clock.Now()}
	r.run(ctx)
	return r.settled, errors.Join(r.errs...)
}

func (c *Consumer) receive(ctx context.Context) ([]queue.Delivery, error) {
	wait := directWait
	if worker.Running(ctx) {
		wait = loopWait
	}
	ctx, cancel := c.config.Clock.WithTimeout(ctx, wait+callTimeout)
	defer cancel()
	defer worker.OnShutdown(ctx, cancel)()

	// A stalled consumer needs the messages behind the failing one; see round.probe.
	limit := c.batchSize()
	if c.stalled.Load() {
		limit = c.config.MaxBatch
	}

	deliveries, err := c.source.Receive(ctx, c.records.Name(), limit, wait)
	if err != nil && errors.Is(context.Cause(ctx), context.Canceled) {
		return nil, nil
	}
	return deliveries, err
}

func (c *Consumer) batchSize() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.size
}

// resize adapts the batch size to the duration of a transaction with n messages.
func (c *Consumer) resize(n int, began time.Time) {
	now := c.config.Clock.Now()
	c.mu.Lock()
	defer c.mu.Unlock()

	limit := c.config.MaxBatch
	if now.Before(c.growAfter) {
		limit = c.size
	}
	c.size = min(limit, worker.NextBatch(c.size, n, now.Sub(began), batchTarget))
}

// shrink reacts to a batch of n messages that conflicted with another or was too large.
func (c *Consumer) shrink(n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.size, c.growAfter = max(1, min(c.size, n/4)), c.config.Clock.Now().Add(growthPause)
}

// applyWithTimeout attributes a timeout to the message, even if the interrupted call reports an outage.
func (c *Consumer) applyWithTimeout(ctx context.Context, b *Batch) error {
	timed, cancel := c.config.Clock.WithTimeout(ctx, c.config.Timeout)
	defer cancel()

	running, returned := context.WithCancel(context.Background())
	err := worker.Supervise(timed, func() error {
		defer returned()
		return c.apply(timed, b)
	})

	if d := b.Current.Load(); d != nil && errors.Is(err, worker.ErrHung) {
		c.config.Logger.Error("message handler ignores its deadline and was abandoned; it keeps its database connection",
			"message", d.ID, "timeout", c.config.Timeout)
		digest := c.records.contentDigest(d.Message)
		c.hung.Store(digest, nil)
		context.AfterFunc(running, func() { c.hung.Delete(digest) }) //nolint:forbidigo // only under worker.Run
	}
	if err != nil && context.Cause(timed) != nil && context.Cause(ctx) == nil {
		if d := b.Current.Load(); d != nil {
			c.slow.add(c.records.contentDigest(d.Message))
		}
		message := fmt.Sprintf("the handler exceeded its timeout of %v", c.config.Timeout)
		return &core.Error{Code: core.CodeUnknown, Message: message, Err: err}
	}
	return err
}

func (c *Consumer) apply(ctx context.Context, b *Batch) (err error) {
	defer func() {
		if value := recover(); value != nil {
			text, d := clip.Panic(value), cmp.Or(b.Current.Load(), &b.Deliveries[0])
			c.config.Logger.Error("message handler panicked",
				"message", d.ID, "attempt", d.Attempt, "panic", text, "stack", string(debug.Stack()))
			err = &core.Error{Code: core.CodeUnknown, Message: "the handler panicked: " + text}
		}
	}()

	if err := c.handle(ctx, b); err != nil || b.DryRun {
		return err
	}
	for i, d := range b.Deliveries {
		if b.First != nil && b.First[i] {
			c.config.Observe(ObservedApplied, d)
		} else {
			c.config.Observe(ObservedDuplicate, d)
		}
	}
	return nil
}

func (c *Consumer) backoff() backoff.Doubling {
	limit := c.features.MaxNackDelay
	return backoff.Doubling{Min: min(minBackoff, limit), Max: min(maxBackoff, limit)}
}
