package inbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// maxOutage is how long a message is retried while its failures look like an outage. The elapsed
// time is estimated from the delivery count, so time without a running consumer is excluded, and
// the real time may be up to twice as long. A queue that cannot delay redeliveries has no such
// limit.
const maxOutage = 24 * time.Hour

// shouldDeadLetter reports whether the failure is permanent, or has persisted for MaxAttempts
// deliveries and is not explained by an outage. An outage stops counting as an explanation after
// maxOutage, and never counts for [ErrUnknownType].
func (c *round) shouldDeadLetter(d queue.Delivery, cause error) bool {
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

// retryDelay returns how long the queue should wait before it redelivers the failed message d.
func (c *round) retryDelay(d queue.Delivery, cause error) time.Duration {
	suspect := d.Attempt < c.config.MaxAttempts && !isOutage(cause) && !errors.Is(cause, ErrUnknownType)
	if suspect && c.streaks.has(d.Group) {
		return c.backoff().Min
	}
	return c.backoff().After(d.Attempt)
}

// TransactionError marks an error of the transaction rather than of a message's handler. It never
// counts as a permanent failure of the message, because causes such as a broken trigger or a
// missing column affect every message.
type TransactionError struct{ Err error }

func (e *TransactionError) Error() string { return e.Err.Error() }
func (e *TransactionError) Unwrap() error { return e.Err }

func isPermanent(err error) bool {
	if _, ok := errors.AsType[*TransactionError](err); ok {
		return false
	}
	code := retrytype.CodeOf(err)
	return retrytype.OutcomeOf(err) == retrytype.NotDone && (code == retrytype.CodePermanent || code == retrytype.CodeInvalid)
}

// isOutage reports whether err indicates an unavailable or overloaded dependency rather than a bad
// message. This holds even if other messages succeed, since they may not need that dependency.
func isOutage(err error) bool {
	switch retrytype.CodeOf(err) {
	case retrytype.CodeUnavailable, retrytype.CodeReadOnly, retrytype.CodeConflict, retrytype.CodeRateLimited:
		return true
	}
	return false
}

// noteSuccess records that the handler has succeeded, which is evidence against an outage. It is
// not called for duplicates, because they skip the application's code.
func (c *Consumer) noteSuccess(began poison.Tick) {
	c.config.Poison.Succeeded(began, c.config.Clock.Now())
	c.stalled.Store(false)
}

func (c *Consumer) noteFailure(d queue.Delivery) {
	c.config.Poison.Failed(c.records.contentDigest(d.Message), c.config.Clock.Now())
}

// maxCrashes is the number of consecutive attempts that never returned, presumably because the
// process crashed, after which a message is dead-lettered. A single one may be a coincidence, such
// as a deployment or the start of a database outage.
const maxCrashes = 3

var (
	errStillHung = fmt.Errorf("an earlier handler call for this message has not returned: %w", worker.ErrHung)
	errCrashes   = retrytype.Reject(retrytype.CodePermanent, "the process repeatedly terminated while handling this message", nil)
)

func (c *Consumer) isHung(d queue.Delivery) bool {
	for digest := range c.hung.Range { // almost always empty, so no digest is computed
		if digest == c.records.contentDigest(d.Message) {
			return true
		}
	}
	return false
}

// guard calls attempt, unless an earlier handler call for the message is still hung or the message
// has repeatedly crashed the process.
//
// The delivery count cannot distinguish crashes from an outage. The last few attempts before
// Config.MaxAttempts, and any later ones, are therefore recorded in the database while they run.
// Only a crash leaves such a record behind.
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
		err = retrytype.Reject(retrytype.CodeUnavailable, "cannot record the delivery attempt in the database", err)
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

// alreadyDeadLettered reports whether d is already stored as a dead letter. Such a message is
// redelivered if its delivery expired before the acknowledgement, and handling it again would fail
// in the same way.
func (c *Consumer) alreadyDeadLettered(ctx context.Context, d queue.Delivery) bool {
	if d.Attempt <= c.config.MaxAttempts {
		return false
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	letter, _ := c.records.findDeadLetter(ctx, c.deadLetterID(d)) // on error, it is handled again
	return c.records.hasContent(letter, c.records.contentDigest(d.Message))
}

// deadLetterID returns the ID under which d is stored as a dead letter: the message ID or, if it
// has none, a digest of its queue position and send time. The content is not used, because two
// events may have equal bodies.
func (c *Consumer) deadLetterID(d queue.Delivery) string {
	if d.ID != "" {
		return d.ID
	}
	return c.records.digest(fmt.Sprint(cmp.Or(d.Position, d.Receipt), " ", d.SentAt.UnixMicro()))
}

// deadLetter stores d as a dead letter. On error, the caller must leave the message in the queue.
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
		"id", retrytype.EscapeID(letter.Key), "type", retrytype.EscapeID(d.Type), "position", d.Position, "reason", letter.Reason)
	c.config.Observe(ObservedDeadLettered, d)
	return nil
}

// Redrive runs the handler on a dead letter and deletes it on success. A non-nil body replaces the
// stored one. Repeated and concurrent calls are safe, because the inbox deduplicates them. If the
// dead letter does not exist, the error has CodeNotFound.
func (c *Consumer) Redrive(ctx context.Context, id string, body []byte) error {
	letter, err := c.records.findDeadLetter(ctx, id)
	if err != nil {
		return err
	}
	if letter == nil {
		return retrytype.Reject(retrytype.CodeNotFound, "dead letter not found", nil)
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
