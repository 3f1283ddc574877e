// Package inbox applies each message once: the message's id is
// recorded in the transaction of its effect, so that a repeat finds it there and
// changes nothing, and a repeat still finishes what the first delivery may have
// left unfinished.
//
// Promises:
//   - the effect of a message is written once per consumer, however often, by
//     whichever worker and after whatever time it is delivered;
//   - the id is recorded only together with the effect, so that a handler that
//     fails or says "later" loses nothing;
//   - a message is deleted only after its effect is committed and the follow-up
//     step has succeeded, on the first delivery or a repeat, or after it was set
//     aside with a reason (Config.Parked), whole, for a person;
//   - what takes longer than Config.Budget, and what panics, is a failure like any
//     other: the message waits, can be parked, and other messages go on;
//   - a handler that works longer than the queue's visibility timeout keeps its message, where
//     the queue can extend it and ExtendOnce runs.
//
// Does not promise: order. Some queues order a group (queue.Features); use versions where
// the order of effects matters. A message that fails holds back its group until it is applied
// or parked; later ones of its group overtake it then. Without Config.Parked it is
// tried forever. Nor one handler at a time: one that does not heed its context may
// still run when its message is delivered again. Nor a life after runtime.Goexit: it
// counts as a failure, and ends the goroutine.
//
// Crash points: before the commit, nothing happened and the message comes again;
// after the commit, the repeat skips the effect, runs the follow-up and deletes;
// after it was parked, the message comes again, is applied or found parked, and
// is deleted; after the delete, done. A delivery that ended before its message could
// be deleted is reported ("late"), and the message comes again.
package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
)

// Source is the queue, as a consumer needs it.
type Source interface {
	// Features says what the queue does by itself. The consumer reads the visibility
	// timeout, whether it can be extended, and whether a Nack can delay.
	Features() queue.Features
	// Receive returns up to limit due messages, none when nothing is due.
	Receive(ctx context.Context, limit int) ([]queue.Delivery, error)
	// Ack deletes the message; false when the delivery had ended before: nothing
	// changed, and the message may come again.
	Ack(ctx context.Context, d queue.Delivery) (bool, error)
	// Nack makes it due again after delay.
	Nack(ctx context.Context, d queue.Delivery, delay time.Duration) error
	// Extend starts the visibility timeout anew; false when the delivery had ended.
	Extend(ctx context.Context, d queue.Delivery) (bool, error)
}

// Handler turns a message into what to write. It reads and decides; it must not
// act outside. An error makes the message come again later, and so does a panic. Its
// context ends when Config.Budget is used up. The message's ID, Group and Type are as
// retryproof.EscapeID gives them, so that what is derived from them can be kept.
//
// A message that cannot be read, or that is not valid, never will be: say so with NotDone and
// CodePermanent or CodeInvalid, and it is parked at once. One of a type that the program
// does not know may come from a newer release: return [ErrUnknownType].
type Handler func(ctx context.Context, d queue.Delivery) (Apply, error)

// ErrUnknownType is a Handler's error for a type, or a version, that it does not know. A
// worker of a newer release may know it, so the message is tried Config.MaxAttempts times, and
// is then parked, whether or not others are finished. Its group waits for so long.
var ErrUnknownType error = &core.Error{Outcome: core.NotDone, Code: core.CodePermanent,
	Message: "this release does not know the message's type", Hint: "put it back when a newer release runs"}

// Config sets a consumer. The zero value works.
type Config struct {
	// Batch is how many messages are received at a time. Defaults to 1: what is
	// received waits invisibly while the ones before it are handled.
	Batch int
	// Budget is how long the handler, the write and the follow-up of one message may
	// take together: then their context ends, and the message has failed. Without it a
	// message that always takes longer than the queue's visibility timeout would be handled
	// by one worker after the other and never deleted. Batch × Budget must be less than that
	// timeout, and what is left is for the delete, unless the queue can extend a delivery:
	// then ExtendOnce must run in a loop of its own. Defaults to four fifths of the timeout
	// (30 s where the queue has none) / Batch: 24 s.
	Budget time.Duration
	// MinBackoff is the wait after a message's first failure; it doubles.
	// Defaults to 1 s.
	MinBackoff time.Duration
	// MaxBackoff is the longest wait. Defaults to 1 min.
	MaxBackoff time.Duration
	// After finishes what follows the effect, such as a notification. It runs on
	// the first delivery and on every repeat. Defaults to nothing.
	After func(ctx context.Context, d queue.Delivery) error
	// Around begins what encloses the work on a message, such as a span of its trace; end is told how it went.
	// Defaults to nothing.
	Around func(ctx context.Context, d queue.Delivery) (_ context.Context, end func(error))
	// Parked keeps messages that are parked. Defaults to none: a message that
	// fails is tried forever and holds back its group.
	Parked DeadLetterStore
	// Consumer names this consumer in those records; needed with Parked, and better
	// the InboxKey.Consumer of what Handler returns. Defaults to "".
	Consumer string
	// MaxAttempts sets a message aside that was delivered so often while others were
	// finished. An error of Handler that is NotDone with CodePermanent or CodeInvalid does
	// it at once, and so does a Store that finds what Handler returned invalid; one of After
	// does not, for it may be the fault of every message, such as a wrong address. An error that
	// speaks of others than the message (CodeUnavailable, CodeReadOnly, CodeConflict, CodeRateLimited)
	// sets it aside only by DeadLetterAfter. Defaults to 20: about a quarter of an hour.
	MaxAttempts int
	// DeadLetterAfter sets a message aside that was delivered MaxAttempts times and has
	// failed for so long, whether or not any other is finished; an outage that is
	// shorter sets nothing aside. The time is told by the number of deliveries, as the
	// shortest that they can have taken, so that none is parked for having waited
	// while no consumer ran: it is parked within two DeadLetterAfter. A queue that cannot
	// delay a Nack tells no time. Defaults to 24 h.
	DeadLetterAfter time.Duration
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Observe is told one of the Observed… constants, with the delivery. Defaults to nothing.
	Observe func(what string, d queue.Delivery)
	// Log gets one line, with the stack, when a handler or a follow-up panics.
	// Defaults to slog.Default().
	Log *slog.Logger
}

// What a consumer reports to Config.Observe.
const (
	ObservedApplied = "applied"       // a message had its effect
	ObservedRepeat  = "duplicate"     // a message had had it before, and nothing was written
	ObservedFailed  = "failed"        // a message had no effect, or what follows it failed
	ObservedParked  = "dead_lettered" // a message was parked for a person
	ObservedLate    = "late"          // a delivery ended before its message could be deleted
)

// Consumer applies the messages of a source. Safe for concurrent use when the
// source is.
type Consumer struct {
	source Source
	// write gives a message its effect and reports whether it was the first to do so.
	write  func(ctx context.Context, d queue.Delivery) (bool, error)
	config Config
	// features are the source's.
	features queue.Features
	held     held
	// lastDone is when a message was finished last, in nanoseconds since 1970; 0 for
	// never. It tells an outage from a message that cannot be applied.
	lastDone atomic.Int64
}

// Validate returns everything that is wrong with the configuration at once.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.Batch < 0 || c.MaxAttempts < 0 || c.DeadLetterAfter < 0 {
		errs = append(errs, fmt.Errorf("inbox: Batch %d, MaxAttempts %d and DeadLetterAfter %v must not be negative", c.Batch, c.MaxAttempts, c.DeadLetterAfter))
	}
	if c.Budget < 0 {
		errs = append(errs, fmt.Errorf("inbox: Budget %v must not be negative", c.Budget))
	}
	if c.MinBackoff < 0 || c.MaxBackoff < c.MinBackoff {
		errs = append(errs, fmt.Errorf("inbox: 0 ≤ MinBackoff ≤ MaxBackoff fails: %v, %v", c.MinBackoff, c.MaxBackoff))
	}
	if (c.Parked == nil) != (c.Consumer == "") {
		errs = append(errs, errors.New("inbox: Parked needs Consumer, the name of the records' owner, and the other way round"))
	}
	return errors.Join(errs...)
}

func (c Config) withDefaults() Config {
	c.Batch = cmp.Or(c.Batch, 1)
	c.MinBackoff = cmp.Or(c.MinBackoff, time.Second)
	c.MaxBackoff = cmp.Or(c.MaxBackoff, max(time.Minute, c.MinBackoff))
	c.MaxAttempts = cmp.Or(c.MaxAttempts, 20)
	c.DeadLetterAfter = cmp.Or(c.DeadLetterAfter, 24*time.Hour)
	if c.After == nil {
		c.After = func(context.Context, queue.Delivery) error { return nil }
	}
	if c.Around == nil {
		c.Around = func(ctx context.Context, _ queue.Delivery) (context.Context, func(error)) { return ctx, func(error) {} }
	}
	c.Clock = cmp.Or(c.Clock, clock.System())
	if c.Observe == nil {
		c.Observe = func(string, queue.Delivery) {}
	}
	c.Log = cmp.Or(c.Log, slog.Default())
	return c
}

// NewConsumer returns a consumer.
func NewConsumer(source Source, store Store, handle Handler, config Config) (*Consumer, error) {
	c, err := newConsumer(source, config)
	if err != nil {
		return nil, err
	}
	c.write = func(ctx context.Context, d queue.Delivery) (bool, error) {
		a, err := handle(ctx, d)
		if err != nil {
			return false, &unhandled{err}
		}
		if a.Now.IsZero() {
			a.Now = c.config.Clock.Now()
		}
		first, err := store.Apply(ctx, a)
		if core.CodeOf(err) == core.CodeInvalid {
			err = &unhandled{err}
		}
		return first, err
	}
	return c, nil
}

// newConsumer judges the configuration by what the queue can do.
func newConsumer(source Source, config Config) (*Consumer, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	c := &Consumer{source: source, config: config.withDefaults(), features: source.Features()}
	timeout, batch := c.features.Visibility, time.Duration(c.config.Batch)
	if c.config.Budget == 0 {
		c.config.Budget = cmp.Or(timeout, 30*time.Second) / 5 * 4 / batch
	}
	if c.config.Budget <= 0 || timeout > 0 && !c.features.ExtendsVisibility && c.config.Budget > (timeout-1)/batch {
		return nil, fmt.Errorf("inbox: 0 < Batch × Budget < the queue's visibility timeout fails: %d × %v, %v: a message would be delivered again while it is handled, and this queue cannot extend a delivery", batch, c.config.Budget, timeout)
	}
	return c, nil
}

// RunOnce receives and applies one batch. It returns how many messages it
// finished or put back: a message that fails waits for its own time, and must not
// slow down the next one. The error tells of all that failed.
func (c *Consumer) RunOnce(ctx context.Context) (int, error) {
	asked := c.config.Clock.Now()
	deliveries, err := c.source.Receive(ctx, c.config.Batch)
	if err != nil {
		return 0, err
	}
	c.held.add(deliveries, asked, asked.Add(c.config.Budget*time.Duration(c.config.Batch)))
	done := 0
	var failures []error
	for _, d := range deliveries {
		left, err := c.deliver(ctx, d)
		if left {
			done++
		}
		failures = append(failures, err)
	}
	return done, errors.Join(failures...)
}

// deliver applies one message and ends its delivery, and reports whether it could: a
// message is deleted when it was applied or parked, and put back when it failed.
// One that could not be left comes again.
func (c *Consumer) deliver(ctx context.Context, d queue.Delivery) (left bool, err error) {
	if c.isParked(ctx, d) {
		return c.finish(ctx, d)
	}
	returned := false
	defer func() {
		if !returned { // no panic comes this far
			_, _ = c.fail(ctx, d, errGoexit)
		}
	}()
	cause := c.applyInTime(ctx, d)
	returned = true
	if cause != nil {
		return c.fail(ctx, d, cause)
	}
	if left, err = c.finish(ctx, d); left {
		c.lastDone.Store(c.config.Clock.Now().UnixNano())
	} else if errors.Is(err, errLate) {
		_, err = c.fail(ctx, d, err)
	}
	return left, err
}

var (
	// errLate: the queue knew the delivery no longer, and deleted nothing.
	errLate   = errors.New("its delivery ended before it could be deleted: it comes again")
	errGoexit = errors.New("its handler or follow-up called runtime.Goexit")
)

// finish deletes a message.
func (c *Consumer) finish(ctx context.Context, d queue.Delivery) (bool, error) {
	c.held.remove(d)
	deleted, err := c.source.Ack(ctx, d)
	if err == nil && !deleted {
		c.saw(ObservedLate, d)
		err = errLate
	}
	return deleted && err == nil, err
}

// fail leaves a message that failed: it is parked, or put back to wait. The error
// tells of the failure, and of what could not be done about it.
func (c *Consumer) fail(ctx context.Context, d queue.Delivery, cause error) (left bool, err error) {
	c.held.remove(d)
	late := errors.Is(cause, errLate)
	if !late { // else it was told
		c.saw(ObservedFailed, d)
	}
	parked := false
	if c.mustPark(d, cause) {
		err = c.park(ctx, d, cause)
		parked = err == nil
	}
	var leaveErr error
	switch {
	case late: // the delivery is not ours to end; the next one finds it parked
	case parked:
		left, leaveErr = c.finish(ctx, d)
	default:
		leaveErr = c.source.Nack(ctx, d, c.waits().After(d.Attempt))
		left = leaveErr == nil && c.features.MaxNackDelay > 0 // else it is due at once, and the loop must pause
	}
	return left, errors.Join(fmt.Errorf("inbox: %s: %w", d.ID, cause), err, leaveErr)
}

// unhandled is an error of the handler, or of the store about what it returned, before
// anything was written.
type unhandled struct{ error }

func (u *unhandled) Unwrap() error { return u.error }

// applyInTime applies a message within the budget. A failure after its end is the
// message's own, whatever the error says of others: they were cut off.
func (c *Consumer) applyInTime(ctx context.Context, d queue.Delivery) error {
	timed, cancel := c.config.Clock.WithTimeout(ctx, c.config.Budget)
	defer cancel()
	inside, end := c.config.Around(timed, named(d))
	err := c.apply(inside, d)
	end(err)
	if err != nil && context.Cause(timed) != nil && context.Cause(ctx) == nil {
		return &core.Error{Code: core.CodeUnknown, Message: fmt.Sprintf("it took longer than its budget of %v", c.config.Budget), Err: err}
	}
	return err
}

func (c *Consumer) apply(ctx context.Context, d queue.Delivery) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = c.panicked(d, value)
		}
	}()
	first, err := c.write(ctx, named(d))
	if err != nil {
		return err
	}
	if first {
		c.saw(ObservedApplied, d)
	} else {
		c.saw(ObservedRepeat, d)
	}
	return c.config.After(ctx, named(d))
}

// panicked logs a panic with its stack, and makes it an error that says where it was.
// What it did before is unknown.
func (c *Consumer) panicked(d queue.Delivery, value any) error {
	text := clip.Panic(value)
	c.config.Log.Error("a message's handler or follow-up panicked", "message", d.ID, "attempt", d.Attempt, "panic", text, "stack", string(debug.Stack()))
	return &core.Error{Code: core.CodeUnknown, Message: "the handler or follow-up panicked: " + text}
}

// named is a delivery whose names every store can keep; the queue and the record of what
// was parked have them as they came.
func named(d queue.Delivery) queue.Delivery {
	d.ID, d.Group, d.Type = core.EscapeID(d.ID), core.EscapeID(d.Group), core.EscapeID(d.Type)
	return d
}

func (c *Consumer) saw(what string, d queue.Delivery) { c.config.Observe(what, named(d)) }

func (c *Consumer) waits() backoff.Doubling {
	most := c.features.MaxNackDelay
	return backoff.Doubling{Min: min(c.config.MinBackoff, most), Max: min(c.config.MaxBackoff, most)}
}
