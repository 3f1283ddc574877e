// Package inbox implements the transactional inbox. A message's ID commits with the handler's
// writes, so a redelivery has no effect. It is tested through retryproof.Client.Subscribe.
//
// Guarantees:
//   - A message takes effect once per consumer, for as long as its ID is retained.
//   - A message is acknowledged only after it was applied, or stored whole as a dead letter.
//   - A timeout, panic or runtime.Goexit in the handler counts as an ordinary failure.
//   - A slow handler keeps its delivery if the queue can extend it and ExtendOnce runs.
//
// Order depends on the queue. A failing message blocks its group until it is applied or
// dead-lettered. A handler that ignores its context may still run when the message is redelivered.
//
// Crash points: before the commit, the message is redelivered and handled normally. After the
// commit or the dead letter is written, it is redelivered, recognized and acknowledged.
package inbox

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// Handler applies one message and reports false for a duplicate. The message's ID, Group and Type
// have passed through core.EscapeID, so every store can hold them.
type Handler func(ctx context.Context, d queue.Delivery) (first bool, err error)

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
	// Consumer names the owner of the dead letters.
	Consumer string

	// Timeout limits the handling of one message. It must be below the queue's visibility timeout,
	// unless the queue can extend deliveries. Defaults to 80% of that timeout, or 24 seconds.
	Timeout time.Duration

	// MaxAttempts is the number of deliveries before a message may be dead-lettered. Defaults to 20.
	MaxAttempts int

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

// The range of the delay before a failed message is redelivered.
const (
	minBackoff = time.Second
	maxBackoff = time.Minute
)

// Consumer handles the messages of a queue. It is safe for concurrent use.
type Consumer struct {
	source   queue.Queue
	features queue.Features
	records  Records
	handle   Handler
	config   Config
	held     held

	// lastSuccess, in Unix nanoseconds, distinguishes a poison message from an outage.
	lastSuccess atomic.Int64
}

// New returns a consumer that stores its dead letters in db.
func New(source queue.Queue, db store.DB, handle Handler, config Config) (*Consumer, error) {
	features := source.Features()
	config.MaxAttempts = cmp.Or(config.MaxAttempts, 20)
	config.Timeout = cmp.Or(config.Timeout, cmp.Or(features.Visibility, 30*time.Second)/5*4)

	limited := features.Visibility > 0 && !features.ExtendsVisibility
	if config.Timeout <= 0 || limited && config.Timeout >= features.Visibility {
		return nil, store.Invalid(fmt.Sprintf(
			"retryproof: WithHandlerTimeout is %v; it must be positive and below the queue's visibility timeout of %v",
			config.Timeout, features.Visibility))
	}
	return &Consumer{source: source, features: features, records: In(db), handle: handle, config: config}, nil
}

// RunOnce handles at most one message. It returns 1 if the message was acknowledged or delayed,
// even after a failure, so that the worker does not slow down for the next one.
func (c *Consumer) RunOnce(ctx context.Context) (int, error) {
	requested := c.config.Clock.Now()
	deliveries, err := c.source.Receive(ctx, c.config.Consumer, 1, 250*time.Millisecond)
	if err != nil || len(deliveries) == 0 {
		return 0, err
	}
	if d := &deliveries[0]; d.ID == "" {
		d.ID = fmt.Sprintf("%s%s:%d:%.8x", unidentified, d.Position, d.SentAt.UnixMicro(), sha256.Sum256(d.Body))
	}
	c.held.add(deliveries[0], requested, requested.Add(c.config.Timeout))

	settled, err := c.deliver(ctx, deliveries[0])
	if !settled {
		return 0, err
	}
	return 1, err
}

// unidentified prefixes the dead-letter key of a message without an ID.
const unidentified = "unidentified:"

var (
	errLate   = errors.New("the delivery expired before it was acknowledged")
	errGoexit = errors.New("the handler called runtime.Goexit")
)

// deliver handles a message and reports whether it was acknowledged or delayed.
func (c *Consumer) deliver(ctx context.Context, d queue.Delivery) (settled bool, err error) {
	if c.alreadyDeadLettered(ctx, d) {
		return c.ack(ctx, d)
	}

	returned := false
	defer func() {
		if !returned { // apply recovers panics, so this is a Goexit
			_, _ = c.fail(ctx, d, errGoexit)
		}
	}()
	cause := c.applyWithTimeout(ctx, d)
	returned = true
	if cause != nil {
		return c.fail(ctx, d, cause)
	}

	if settled, err = c.ack(ctx, d); settled {
		c.lastSuccess.Store(c.config.Clock.Now().UnixNano())
	} else if errors.Is(err, errLate) {
		_, err = c.fail(ctx, d, err)
	}
	return settled, err
}

func (c *Consumer) ack(ctx context.Context, d queue.Delivery) (bool, error) {
	c.held.remove(d)
	deleted, err := c.source.Ack(ctx, d)
	if err == nil && !deleted {
		c.observe(ObservedLate, d)
		err = errLate
	}
	return err == nil, err
}

// fail dead-letters a failed message or schedules its redelivery. The error includes cause.
func (c *Consumer) fail(ctx context.Context, d queue.Delivery, cause error) (settled bool, err error) {
	c.held.remove(d)
	late := errors.Is(cause, errLate)
	if !late {
		c.observe(ObservedFailed, d)
	}

	stored := false
	if c.shouldDeadLetter(d, cause) {
		err = c.deadLetter(ctx, d, cause)
		stored = err == nil
	}

	var queueErr error
	switch {
	case late: // the receipt is no longer valid
	case stored:
		settled, queueErr = c.ack(ctx, d)
	default:
		// A queue without delays redelivers immediately, so the worker has to pause instead.
		queueErr = c.source.Nack(ctx, d, c.backoff().After(d.Attempt))
		settled = queueErr == nil && c.features.MaxNackDelay > 0
	}
	return settled, errors.Join(fmt.Errorf("inbox: message %s: %w", d.ID, cause), err, queueErr)
}

// applyWithTimeout attributes a timeout to the message, even if the interrupted call reports an outage.
func (c *Consumer) applyWithTimeout(ctx context.Context, d queue.Delivery) error {
	timed, cancel := c.config.Clock.WithTimeout(ctx, c.config.Timeout)
	defer cancel()

	err := c.apply(timed, d)
	if err != nil && context.Cause(timed) != nil && context.Cause(ctx) == nil {
		message := fmt.Sprintf("the handler exceeded its timeout of %v", c.config.Timeout)
		return &core.Error{Code: core.CodeUnknown, Message: message, Err: err}
	}
	return err
}

func (c *Consumer) apply(ctx context.Context, d queue.Delivery) (err error) {
	defer func() {
		if value := recover(); value != nil {
			text := clip.Panic(value)
			c.config.Logger.Error("message handler panicked",
				"message", d.ID, "attempt", d.Attempt, "panic", text, "stack", string(debug.Stack()))
			err = &core.Error{Code: core.CodeUnknown, Message: "the handler panicked: " + text}
		}
	}()

	if strings.HasPrefix(d.ID, unidentified) {
		return core.Reject(core.CodePermanent, "the message has no ID, so duplicates cannot be detected", nil)
	}

	first, err := c.handle(ctx, escaped(d))
	switch {
	case err != nil:
		return err
	case first:
		c.observe(ObservedApplied, d)
	default:
		c.observe(ObservedDuplicate, d)
	}
	return nil
}

// escaped makes a delivery's identifiers storable. The queue and dead letters use the originals.
func escaped(d queue.Delivery) queue.Delivery {
	d.ID, d.Group, d.Type = core.EscapeID(d.ID), core.EscapeID(d.Group), core.EscapeID(d.Type)
	return d
}

func (c *Consumer) observe(event string, d queue.Delivery) { c.config.Observe(event, escaped(d)) }

func (c *Consumer) backoff() backoff.Doubling {
	limit := c.features.MaxNackDelay
	return backoff.Doubling{Min: min(minBackoff, limit), Max: min(maxBackoff, limit)}
}
