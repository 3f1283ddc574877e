package retryproof

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
)

// DeadLetter is an event that could not be sent, or a message that a subscription could not handle.
// It stays in the database until it is redriven or discarded.
type DeadLetter struct {
	Subscription string // empty for an event of the outbox
	ID           string // identifies it to [Client.Redrive]
	Message      Message
	Reason       string // the last error
	At           time.Time
}

// DeadLetters returns up to limit dead letters of a subscription, or of the outbox if subscription
// is empty, oldest first. after is nil for the first page, and otherwise the last one returned.
func (c *Client[Tx]) DeadLetters(ctx context.Context, subscription string, after *DeadLetter, limit int) ([]DeadLetter, error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	if after == nil {
		after = &DeadLetter{}
	}
	if subscription == "" {
		return c.deadEvents(ctx, after, limit)
	}

	query := inbox.ListDeadLetters{Consumer: c.consumerName(subscription), Limit: limit}
	query.After.Consumer, query.After.ID, query.After.DeadLetteredAt = query.Consumer, after.ID, after.At
	rows, err := inbox.In(c.db).ListDeadLetters(ctx, query)

	var page []DeadLetter
	for _, row := range rows {
		page = append(page, DeadLetter{
			Subscription: subscription,
			ID:           row.ID,
			Message:      newMessage(row.Message, row.Attempts),
			Reason:       row.Reason,
			At:           row.DeadLetteredAt,
		})
	}
	return page, err
}

func (c *Client[Tx]) deadEvents(ctx context.Context, after *DeadLetter, limit int) ([]DeadLetter, error) {
	query := outbox.ListDeadLetters{Limit: limit}
	query.After.ID, query.After.DeadLetteredAt = after.ID, after.At
	rows, err := outbox.In(c.db).ListDeadLetters(ctx, query)

	var page []DeadLetter
	for _, row := range rows {
		message := Message{
			Source:  string(row.Installation),
			ID:      row.ID,
			Type:    row.Type,
			Group:   row.Group,
			Body:    row.Body,
			Trace:   row.Trace,
			Attempt: row.Attempts,
		}
		page = append(page, DeadLetter{ID: row.ID, Message: message, Reason: row.Reason, At: row.DeadLetteredAt})
	}
	return page, err
}

var errNoDeadLetter = Reject(CodeNotFound, "dead letter not found", nil)

// RedriveOption is an option of [Client.Redrive].
type RedriveOption func(*redriveOptions)

type redriveOptions struct{ body []byte }

// WithBody redrives a dead letter with a corrected body. Its ID is unchanged.
func WithBody(body []byte) RedriveOption {
	return func(o *redriveOptions) { o.body = append([]byte{}, body...) }
}

// Redrive retries a dead letter. An event (empty subscription) returns to the outbox. A message is
// handled immediately, and remains a dead letter if that fails. It returns [CodeNotFound] if there
// is no such dead letter, or this client has no such subscription.
func (c *Client[Tx]) Redrive(ctx context.Context, subscription, id string, opts ...RedriveOption) error {
	// A rollback of the caller's transaction would undo the handler but not restore the dead letter.
	if _, nested := c.Tx(ctx); nested {
		return invalid("Redrive must not be called inside a transaction")
	}
	var options redriveOptions
	for _, opt := range opts {
		opt(&options)
	}

	ctx, cancel := c.bound(ctx)
	defer cancel()

	if subscription == "" {
		redrive := outbox.Redrive{EventID: id, Now: c.config.Clock.Now(), Body: options.body}
		found, err := outbox.In(c.db).Redrive(ctx, redrive)
		if err == nil && !found {
			err = errNoDeadLetter
		}
		return err
	}

	c.mu.Lock()
	consumer := c.consumers[subscription]
	c.mu.Unlock()
	if consumer == nil {
		return Reject(CodeNotFound, "subscription not found; call Subscribe before Redrive", nil)
	}
	return consumer.Redrive(ctx, id, options.body)
}

// Discard permanently deletes a dead letter of a subscription, or returns [CodeNotFound].
func (c *Client[Tx]) Discard(ctx context.Context, subscription, id string) error {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	found, err := inbox.In(c.db).Discard(ctx, inbox.DeadLetterKey{Consumer: c.consumerName(subscription), ID: id})
	if err == nil && !found {
		err = errNoDeadLetter
	}
	return err
}

// Stats describes the backlog of events.
type Stats struct {
	OutboxEvents      int64     // committed but not yet sent
	OldestEventAt     time.Time // zero if the outbox is empty
	OutboxDeadLetters int64
	InboxDeadLetters  int64
	Conflicts         int64 // open conflicts; see [Client.Conflicts]
}

// Stats counts waiting events, dead letters and conflicts.
func (c *Client[Tx]) Stats(ctx context.Context) (Stats, error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	events, err := outbox.In(c.db).Stats(ctx)
	if err != nil {
		return Stats{}, err
	}
	conflicts, err := engine.CountConflicts(ctx, c.db, c.config.Service)
	if err != nil {
		return Stats{}, err
	}
	messages, err := inbox.In(c.db).CountDeadLetters(ctx)
	return Stats{
		OutboxEvents:      events.Waiting,
		OldestEventAt:     events.OldestAt,
		OutboxDeadLetters: events.DeadLetters,
		InboxDeadLetters:  messages,
		Conflicts:         conflicts,
	}, err
}
