package retryproof

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/retrytype"
)

// DeadLetter is an event that could not be sent, or a message that a subscription could not handle.
// It stays in the database until it is redriven or discarded.
type DeadLetter struct {
	Subscription string // the subscription that failed; empty for an unsent outbox event
	ID           string // the ID to pass to [Client.Redrive] or [Client.Discard]
	Message      Message
	Reason       string // the error of the last failed attempt
	At           time.Time
}

// DeadLetters returns up to limit dead letters of a subscription, or of the outbox if subscription
// is empty, oldest first. Pass nil as after for the first page, and the last dead letter of the
// previous page for the next one.
func (c *Client[Tx]) DeadLetters(ctx context.Context, subscription string, after *DeadLetter, limit int) ([]DeadLetter, error) {
	if err := checkLimit(limit); err != nil {
		return nil, err
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	if after == nil {
		after = &DeadLetter{}
	}
	if subscription == "" {
		return c.deadEvents(ctx, after, limit)
	}

	rows, err := c.inbox(subscription).DeadLetters(ctx, inbox.DeadLetter{Key: after.ID, DeadLetteredAt: after.At}, limit)

	var page []DeadLetter
	for _, row := range rows {
		page = append(page, DeadLetter{
			Subscription: subscription,
			ID:           row.Key,
			Message:      newMessage(row.Message, row.Attempts),
			Reason:       row.Reason,
			At:           row.DeadLetteredAt,
		})
	}
	return page, err
}

func (c *Client[Tx]) deadEvents(ctx context.Context, after *DeadLetter, limit int) ([]DeadLetter, error) {
	rows, err := c.outbox().DeadLetters(ctx, outbox.DeadLetter{Key: after.ID, DeadLetteredAt: after.At}, limit)

	var page []DeadLetter
	for _, row := range rows {
		message := newMessage(row.Message(), row.Attempts)
		page = append(page, DeadLetter{ID: row.Key, Message: message, Reason: row.Reason, At: row.DeadLetteredAt})
	}
	return page, err
}

var errNoDeadLetter = retrytype.Reject(retrytype.CodeNotFound, "dead letter not found", nil)

// RedriveOption is an option of [Client.Redrive].
type RedriveOption func(*redriveOptions)

type redriveOptions struct{ body []byte }

// WithBody makes [Client.Redrive] retry the dead letter with a corrected body. The ID of the event
// or message is unchanged.
func WithBody(body []byte) RedriveOption {
	return func(o *redriveOptions) { o.body = append([]byte{}, body...) }
}

// Redrive retries a dead letter. If subscription is empty, the dead letter is an unsent event, and
// returns to the outbox. Otherwise the subscription's handler runs immediately, and the message
// remains a dead letter if the handler fails. Redrive returns [retrytype.CodeNotFound] if there is no such
// dead letter, or this client has no such subscription. It must not be called in a transaction.
//
// A message without an ID cannot be deduplicated and is handled as new, so check first that it is
// not a duplicate.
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
		found, err := c.outbox().Redrive(ctx, id, options.body)
		if err == nil && !found {
			err = errNoDeadLetter
		}
		c.wakeRelay.Notify()
		return err
	}

	consumer := c.consumer(subscription)
	if consumer == nil {
		return retrytype.Reject(retrytype.CodeNotFound, "subscription not found; call Subscribe before Redrive", nil)
	}
	return consumer.Redrive(ctx, id, options.body)
}

// Discard permanently deletes a dead letter of a subscription, or of the outbox if subscription is
// empty. It returns [retrytype.CodeNotFound] if there is none.
func (c *Client[Tx]) Discard(ctx context.Context, subscription, id string) error {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	discard := c.inbox(subscription).Discard
	if subscription == "" {
		discard = c.outbox().Discard
	}
	found, err := discard(ctx, id)
	if err == nil && !found {
		err = errNoDeadLetter
	}
	return err
}

// Stats describes the backlog of one service: its unsent events, unhandled messages, dead letters
// and operations that await an operator's review.
type Stats struct {
	OutboxEvents      int64     // number of events committed but not yet sent
	OldestEventAt     time.Time // earliest Event.At of an unsent event; zero if there is none
	OutboxDeadLetters int64
	InboxDeadLetters  int64

	// Conflicts counts the external calls that await an operator's review (see package admin)
	// because evidence, such as a provider's response, contradicts their stored input or outcome.
	Conflicts int64

	// ConsumerLag is the number of unhandled messages of the client's slowest subscription (see
	// [Client.Lag]), or -1 if it could not be measured. If the database serves as the queue
	// (Config.Queue is nil), it covers all of the service's subscriptions, not only this client's.
	ConsumerLag int64
}

// Stats counts the service's unsent events, unhandled messages, dead letters, and external calls
// with conflicting evidence that awaits an operator's review.
func (c *Client[Tx]) Stats(ctx context.Context) (Stats, error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	events, err := c.outbox().Stats(ctx)
	if err != nil {
		return Stats{}, err
	}
	conflicts, err := engine.CountConflicts(ctx, c.db, c.config.Service)
	if err != nil {
		return Stats{}, err
	}
	messages, err := inbox.CountDeadLetters(ctx, c.db, c.config.Service)
	return Stats{
		OutboxEvents:      events.Waiting,
		OldestEventAt:     events.OldestAt,
		OutboxDeadLetters: events.DeadLetters,
		InboxDeadLetters:  messages,
		Conflicts:         conflicts,
		ConsumerLag:       c.maxLag(ctx),
	}, err
}

// Lag returns the approximate number of messages that a subscription has yet to handle.
func (c *Client[Tx]) Lag(ctx context.Context, subscription string) (int64, error) {
	if c.source() == nil {
		return 0, invalid("cannot measure consumer lag: " +
			"the value in Config.Queue has no methods for receiving messages; " +
			"set it to a full queue.Queue, or to nil to deliver events through the database")
	}

	ctx, cancel := c.bound(ctx)
	defer cancel()
	return c.lag(ctx, c.inbox(subscription).Name())
}

// lag returns the number of unhandled messages of the named consumer, including any left in the
// database-backed queue from before the service switched to a broker (Config.Queue).
func (c *Client[Tx]) lag(ctx context.Context, name string) (int64, error) {
	n, err := c.source().Lag(ctx, name)
	if err != nil || c.config.Queue == nil {
		return n, err
	}
	left, err := c.local.Lag(ctx, name)
	return n + left, err
}

// lagTimeout limits how long Stats waits for the broker to report consumer lag. It is short so that
// a broker outage does not delay the other statistics, which matter most at that time.
const lagTimeout = 2 * time.Second

func (c *Client[Tx]) maxLag(ctx context.Context) (largest int64) {
	names := slices.Sorted(maps.Keys(c.subscriptions()))
	if c.config.Queue == nil {
		stored, err := c.local.Subscriptions(ctx)
		if err != nil {
			return -1
		}
		names = stored.Names()
	} else {
		var cancel context.CancelFunc
		ctx, cancel = c.config.Clock.WithTimeout(ctx, lagTimeout)
		defer cancel()
	}

	for _, name := range names {
		lag, err := c.lag(ctx, name)
		if err != nil {
			return -1
		}
		largest = max(largest, lag)
	}
	return largest
}
