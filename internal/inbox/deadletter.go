package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
)

// maxOutage is how long a message is retried while its failures look like an outage. The time is
// estimated from the delivery count, so time without a running consumer does not count, and the
// limit is reached within twice this duration. It is never reached on a queue without delays.
const maxOutage = 24 * time.Hour

// shouldDeadLetter reports whether the failure is permanent, or has persisted for MaxAttempts
// deliveries and is not explained by an outage.
func (c *Consumer) shouldDeadLetter(d queue.Delivery, cause error) bool {
	unknownType := errors.Is(cause, ErrUnknownType)
	switch {
	case isPermanent(cause) && !unknownType:
		return true
	case d.Attempt < c.config.MaxAttempts:
		return false
	case unknownType || c.backoff().AtLeast(d.Attempt, maxBackoff) >= maxOutage:
		return true
	}

	recently := c.config.Clock.Now().Add(-2 * maxBackoff)
	return !isOutage(cause) && c.config.Poison.IsPoison(c.records.contentDigest(d.Message), recently)
}

// retryDelay returns the delay after a failed delivery.
func (c *Consumer) retryDelay(d queue.Delivery, cause error) time.Duration {
	suspect := d.Attempt < c.config.MaxAttempts && !isOutage(cause) && !errors.Is(cause, ErrUnknownType)
	if suspect && c.streaks.has(d.Group) {
		return c.backoff().Min
	}
	return c.backoff().After(d.Attempt)
}

// TransactionError marks an error of the transaction rather than of a message's handler. It is never
// permanent for the message: a broken trigger or a missing column fails every message alike.
type TransactionError struct{ Err error }

func (e *TransactionError) Error() string { return e.Err.Error() }
func (e *TransactionError) Unwrap() error { return e.Err }

func isPermanent(err error) bool {
	if _, ok := errors.AsType[*TransactionError](err); ok {
		return false
	}
	code := core.CodeOf(err)
	return core.OutcomeOf(err) == core.NotDone && (code == core.CodePermanent || code == core.CodeInvalid)
}

// isOutage reports whether err concerns a dependency, which may be down for only some messages.
func isOutage(err error) bool {
	switch core.CodeOf(err) {
	case core.CodeUnavailable, core.CodeReadOnly, core.CodeConflict, core.CodeRateLimited:
		return true
	}
	return false
}

// noteSuccess records that the handler has worked for a message. A duplicate does not run it.
func (c *Consumer) noteSuccess(began poison.Tick) {
	c.config.Poison.Succeeded(began, c.config.Clock.Now())
	c.stalled.Store(false)
}

func (c *Consumer) noteFailure(d queue.Delivery) {
	c.config.Poison.Failed(c.records.contentDigest(d.Message), c.config.Clock.Now())
}

// maxCrashes is the number of consecutive unfinished attempts that make a dead letter. A single one
// may be a coincidence, such as a deployment or the start of a database outage.
const maxCrashes = 3

var (
	errStillHung = fmt.Errorf("an earlier attempt has not returned: %w", worker.ErrHung)
	errCrashes   = core.Reject(core.CodePermanent, "the process repeatedly terminated while handling this message", nil)
)

func (c *Consumer) isHung(d queue.Delivery) bool {
	for digest := range c.hung.Range { // almost always empty, so no digest is computed
		if digest == c.records.contentDigest(d.Message) {
			return true
		}
	}
	return false
}

// guard calls attempt, unless the message has hung or crashed its handler.
//
// A delivery count cannot distinguish crashes from an outage, so the last attempts are recorded
// before they begin. Only a crash leaves that record behind.
func (c *Consumer) guard(ctx context.Context, d queue.Delivery, attempt func() error) error {
	switch {
	case c.isHung(d): // each attempt would leak another connection
		return errStillHung
	case d.Attempt <= max(1, c.config.MaxAttempts-maxCrashes):
		return attempt()
	}

	beginCtx, cancel := c.bound(ctx)
	defer cancel()
	crashes, err := c.records.beginAttempt(beginCtx, d.Message, c.config.Clock.Now())
	switch {
	case err != nil:
		err = core.Reject(core.CodeUnavailable, "cannot record the attempt", err)
	case crashes >= maxCrashes:
		err = errCrashes
	default:
		err = attempt()
	}

	endCtx, cancel := c.bound(ctx)
	defer cancel()
	_ = c.records.endAttempt(endCtx, d.Message) // the next attempt or pruning deletes a leftover row
	return err
}

// alreadyDeadLettered detects a message that was stored but not acknowledged because its handler
// outlived the delivery. Handling it again would fail in the same way.
func (c *Consumer) alreadyDeadLettered(ctx context.Context, d queue.Delivery) bool {
	if d.Attempt <= c.config.MaxAttempts {
		return false
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	letter, _ := c.records.findDeadLetter(ctx, c.deadLetterID(d)) // on error, it is handled again
	return c.records.hasContent(letter, c.records.contentDigest(d.Message))
}

// deadLetterID never derives an ID from the content, because two events may have equal bodies.
func (c *Consumer) deadLetterID(d queue.Delivery) string {
	if d.ID != "" {
		return d.ID
	}
	return c.records.digest(fmt.Sprint(cmp.Or(d.Position, d.Receipt), " ", d.SentAt.UnixMicro()))
}

// deadLetter stores a message. On error, the message must stay in the queue.
func (c *Consumer) deadLetter(ctx context.Context, d queue.Delivery, cause error) error {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	letter := DeadLetter{
		Key:            c.deadLetterID(d),
		Message:        d.Message,
		SentAt:         d.SentAt,
		Attempts:       d.Attempt,
		Reason:         clip.Text(cause.Error(), clip.Reason),
		DeadLetteredAt: c.config.Clock.Now(),
	}
	if err := c.records.addDeadLetter(ctx, letter); err != nil {
		return err
	}

	c.config.Poison.Remove(c.records.contentDigest(d.Message))
	c.config.Logger.Error("message dead-lettered; fix the cause and redrive it",
		"id", core.EscapeID(letter.Key), "type", core.EscapeID(d.Type), "position", d.Position, "reason", letter.Reason)
	c.config.Observe(ObservedDeadLettered, d)
	return nil
}

// Redrive handles a dead letter and deletes it on success. A non-nil body replaces the stored one.
// The inbox makes repeated and concurrent calls safe. A missing dead letter is CodeNotFound.
func (c *Consumer) Redrive(ctx context.Context, id string, body []byte) error {
	letter, err := c.records.findDeadLetter(ctx, id)
	if err != nil {
		return err
	}
	if letter == nil {
		return core.Reject(core.CodeNotFound, "dead letter not found", nil)
	}

	d := queue.Delivery{Message: letter.Message, Attempt: letter.Attempts + 1, SentAt: letter.SentAt}
	if body != nil {
		d.Body = body
	}
	fallback := fmt.Sprint(id, "@", letter.DeadLetteredAt.UnixMicro())
	if err := c.apply(ctx, &Batch{Deliveries: []queue.Delivery{d}, FallbackID: fallback}); err != nil {
		return err
	}

	_, err = c.records.Discard(ctx, id)
	return err
}
