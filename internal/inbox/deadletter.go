package inbox

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/queue"
)

// DeadLetterKey identifies a dead letter.
type DeadLetterKey struct {
	Consumer string
	ID       string // the message's ID in the queue
}

// DeadLetter is a message that could not be handled. It is the only copy, so it is never pruned.
type DeadLetter struct {
	queue.Message
	Consumer       string
	SentAt         time.Time // when the queue accepted it
	Attempts       int
	Reason         string // the last error
	DeadLetteredAt time.Time
}

func (d DeadLetter) key() DeadLetterKey { return DeadLetterKey{Consumer: d.Consumer, ID: d.ID} }

// ListDeadLetters selects a page of one consumer's dead letters.
type ListDeadLetters struct {
	Consumer string
	After    DeadLetter // the last one of the previous page; zero for the first
	Limit    int        // must be positive
}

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

	last := c.lastSuccess.Load()
	othersSucceed := last != 0 && c.config.Clock.Now().Sub(time.Unix(0, last)) < 2*maxBackoff
	return othersSucceed && !isOutage(cause)
}

func isPermanent(err error) bool {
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

// alreadyDeadLettered detects a message that was stored but not acknowledged because its handler
// outlived the delivery. Handling it again would fail in the same way.
func (c *Consumer) alreadyDeadLettered(ctx context.Context, d queue.Delivery) bool {
	if d.Attempt <= c.config.MaxAttempts {
		return false
	}
	stored, err := c.isStored(ctx, d.Message)
	return err == nil && stored
}

// isStored compares the content too, so that a different message with the same ID is not lost.
func (c *Consumer) isStored(ctx context.Context, m queue.Message) (bool, error) {
	letter, err := c.records.findDeadLetter(ctx, DeadLetterKey{Consumer: c.config.Consumer, ID: m.ID})
	if letter == nil {
		return false, err
	}
	return letter.Group == m.Group && letter.Type == m.Type && bytes.Equal(letter.Body, m.Body), nil
}

var errIDInUse = errors.New("a different dead letter has the same ID; redrive or discard it first")

// deadLetter stores a message. On error, the message must stay in the queue.
func (c *Consumer) deadLetter(ctx context.Context, d queue.Delivery, cause error) error {
	stored, err := c.records.addDeadLetter(ctx, DeadLetter{
		Consumer:       c.config.Consumer,
		Message:        d.Message,
		SentAt:         d.SentAt,
		Attempts:       d.Attempt,
		Reason:         clip.Text(cause.Error(), clip.Reason),
		DeadLetteredAt: c.config.Clock.Now(),
	})
	if err == nil && !stored {
		stored, err = c.isStored(ctx, d.Message)
	}
	if err != nil {
		return err
	}
	if !stored {
		return errIDInUse
	}

	c.observe(ObservedDeadLettered, d)
	return nil
}

// Redrive handles a dead letter and deletes it on success. A non-nil body replaces the stored one.
// The inbox makes repeated and concurrent calls safe. A missing dead letter is CodeNotFound.
func (c *Consumer) Redrive(ctx context.Context, id string, body []byte) error {
	key := DeadLetterKey{Consumer: c.config.Consumer, ID: id}
	letter, err := c.records.findDeadLetter(ctx, key)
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
	if err := c.apply(ctx, d); err != nil {
		return err
	}

	_, err = c.records.Discard(ctx, key)
	return err
}
