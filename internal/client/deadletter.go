package client

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/control"
	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/retrytype"
)

// deadLetters returns up to limit dead letters of a subscription, or of the outbox if subscription
// is empty, oldest first. Pass nil as after for the first page, and the last dead letter of the
// previous page for the next one.
func (c *Client) deadLetters(ctx context.Context, subscription string, after *control.DeadLetter, limit int) ([]control.DeadLetter, error) {
	if err := checkLimit(limit); err != nil {
		return nil, err
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	if after == nil {
		after = &control.DeadLetter{}
	}
	if subscription == "" {
		return c.deadEvents(ctx, after, limit)
	}

	rows, err := c.inbox(subscription).DeadLetters(ctx, inbox.DeadLetter{Key: after.ID, DeadLetteredAt: after.At}, limit)

	var page []control.DeadLetter
	for _, row := range rows {
		page = append(page, control.DeadLetter{
			ID:      row.Key,
			Message: newMessage(row.Message, row.Attempts),
			Reason:  row.Reason,
			At:      row.DeadLetteredAt,
		})
	}
	return page, err
}

func (c *Client) deadEvents(ctx context.Context, after *control.DeadLetter, limit int) ([]control.DeadLetter, error) {
	rows, err := c.outbox().DeadLetters(ctx, outbox.DeadLetter{Key: after.ID, DeadLetteredAt: after.At}, limit)

	var page []control.DeadLetter
	for _, row := range rows {
		message := newMessage(row.Message(), row.Attempts)
		page = append(page, control.DeadLetter{ID: row.Key, Message: message, Reason: row.Reason, At: row.DeadLetteredAt})
	}
	return page, err
}

var errNoDeadLetter = retrytype.Reject(retrytype.CodeNotFound, "dead letter not found", nil)

// redrive retries a dead letter. A non-nil body is used instead of the stored one. If subscription is
// empty, the dead letter is an unsent event, and returns to the outbox. Otherwise the subscription's
// handler runs immediately, and the message remains a dead letter if the handler fails. redrive returns
// [retrytype.CodeNotFound] if there is no such dead letter, or this client has no such subscription.
// It must not be called in a transaction.
//
// A message without an ID cannot be deduplicated and is handled as new, so check first that it is
// not a duplicate. One that is older than Config.Retention.Inbox, or lacks the type that the
// subscription selects by, is rejected unless force is set.
func (c *Client) redrive(ctx context.Context, subscription, id string, body []byte, force bool) error {
	// A rollback of the caller's transaction would undo the handler but not restore the dead letter.
	if _, nested := c.Tx(ctx); nested {
		return invalid("Redrive must not be called inside a transaction")
	}

	ctx, cancel := c.bound(ctx)
	defer cancel()

	if subscription == "" {
		return c.redriveEvent(ctx, id, body, force)
	}

	consumer := c.consumer(subscription)
	if consumer == nil {
		return retrytype.Reject(retrytype.CodeNotFound, "subscription not found; call Subscribe before Redrive", nil)
	}
	return consumer.Redrive(ctx, id, body, force)
}

func (c *Client) redriveEvent(ctx context.Context, id string, body []byte, force bool) error {
	letter, err := c.outbox().FindDeadLetter(ctx, id)
	if err != nil {
		return err
	}
	if letter == nil {
		return errNoDeadLetter
	}

	// A send that failed may still have reached the subscribers. If their inbox rows have expired
	// since, they would handle the event twice. They cannot check its age themselves, because they see
	// the time of the new send.
	message := newMessage(letter.Message(), letter.Attempts)
	if !force && c.predatesInbox(firstPublished(message)) {
		return errTooOld
	}

	defer c.wakeRelay.Notify()
	found, err := c.outbox().Redrive(ctx, id, body)
	if err != nil {
		return err
	}
	if !found {
		return errNoDeadLetter
	}
	return nil
}

// discard permanently deletes a dead letter of a subscription, or of the outbox if subscription is
// empty. It returns [retrytype.CodeNotFound] if there is none.
func (c *Client) discard(ctx context.Context, subscription, id string) error {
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

// stats implements admin.Admin.Stats.
func (c *Client) stats(ctx context.Context) (_ control.Stats, lags map[string]int64, _ error) {
	ctx, cancel := c.bound(ctx)
	defer cancel()

	events, err := c.outbox().Stats(ctx)
	if err != nil {
		return control.Stats{}, nil, err
	}
	conflicts, err := engine.CountConflicts(ctx, c.db, c.config.Service)
	if err != nil {
		return control.Stats{}, nil, err
	}
	messages, err := inbox.CountDeadLetters(ctx, c.db, c.config.Service)
	largestLag, lags := c.lags(ctx)
	return control.Stats{
		OutboxEvents:      events.Waiting,
		OldestEventAt:     events.OldestAt,
		OutboxDeadLetters: events.DeadLetters,
		InboxDeadLetters:  messages,
		Conflicts:         conflicts,
		ConsumerLag:       largestLag,
	}, lags, err
}

// lagOf implements admin.Admin.Lag.
func (c *Client) lagOf(ctx context.Context, subscription string) (int64, error) {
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
func (c *Client) lag(ctx context.Context, name string) (int64, error) {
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

// lags returns admin.Status.ConsumerLag and SubscriptionLags, or -1 and nil if a backlog cannot be
// measured. Without a broker, the largest includes the subscriptions that only other processes consume.
func (c *Client) lags(ctx context.Context) (largest int64, byName map[string]int64) {
	own := c.subscriptions()
	consumers := slices.Sorted(maps.Keys(own))
	var stored outbox.Subscriptions
	if c.config.Queue == nil {
		var err error
		if stored, err = c.local.Subscriptions(ctx); err != nil {
			return -1, nil
		}
		consumers = stored.Names()
	} else {
		var cancel context.CancelFunc
		ctx, cancel = c.config.Clock.WithTimeout(ctx, lagTimeout)
		defer cancel()
	}

	byName = map[string]int64{}
	for _, consumer := range consumers {
		lag, err := c.lag(ctx, consumer)
		if err != nil {
			return -1, nil
		}
		largest = max(largest, lag)

		// A renamed subscription is stored under its former name. Only the processes that define it know
		// the name under which its messages are observed, so the others leave it to them.
		if s := own[consumer]; s != nil {
			byName[s.label] = lag
		} else if !stored.Live(consumer, c.config.Clock.Now()) {
			byName[strings.TrimPrefix(consumer, c.config.Service+"/")] = lag
		}
	}
	return largest, byName
}
