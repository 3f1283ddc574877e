package retryproof

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// Message is an [Event] as a subscriber receives it.
type Message struct {
	// Source is the [InstallationID] of the publisher, or empty for another kind of producer.
	// Together with ID it identifies the message.
	Source  string
	ID      string
	Type    string
	Group   string
	Body    []byte
	Trace   string    // W3C traceparent
	Attempt int       // 1 for the first delivery
	SentAt  time.Time // when the broker accepted it; zero in a [DeadLetter]
}

func newMessage(m queue.Message, attempt int) Message {
	message := Message{Source: core.EscapeID(m.Source), ID: m.ID, Type: m.Type, Group: m.Group, Body: m.Body, Trace: m.Headers["traceparent"], Attempt: attempt}
	if source, id, ok := CutInstallation(m.ID); ok {
		message.Source, message.ID = string(source), id
		message.Group = strings.TrimPrefix(m.Group, message.Source+":")
	}
	return message
}

// ErrUnknownType is returned by a handler for a message that a newer release may understand. The
// message is retried, so that an upgraded replica can take it, and then dead-lettered.
var ErrUnknownType = inbox.ErrUnknownType

// SubscribeOption is an option of [Client.Subscribe].
type SubscribeOption func(*subscription)

type subscription struct {
	concurrency int
	maxAttempts int
	timeout     time.Duration
	middleware  []func(context.Context, Message, func(context.Context) error) error
}

// WithConcurrency sets how many messages a process handles at a time. The default is 4.
func WithConcurrency(n int) SubscribeOption { return func(s *subscription) { s.concurrency = n } }

// WithMaxAttempts sets the number of deliveries after which a failing message is dead-lettered.
// The default is 20, which takes about 15 minutes.
func WithMaxAttempts(n int) SubscribeOption { return func(s *subscription) { s.maxAttempts = n } }

// WithHandlerTimeout limits the handling of one message. The default is 80% of the queue's
// visibility timeout, or 24 seconds if it has none.
func WithHandlerTimeout(d time.Duration) SubscribeOption {
	return func(s *subscription) { s.timeout = d }
}

// WithMiddleware wraps every delivery, including duplicates, outside the transaction. next runs the
// transaction. The message is acknowledged if the middleware returns nil. The first one added is outermost.
func WithMiddleware(m func(ctx context.Context, m Message, next func(context.Context) error) error) SubscribeOption {
	return func(s *subscription) { s.middleware = append(s.middleware, m) }
}

// Subscribe makes [Client.Run] pass each message of Config.Queue to handle. The message's ID commits
// in the same transaction as the handler's writes (the inbox pattern), so a redelivery has no effect.
// name has the same syntax as Config.Service and must not change.
//
// An error or panic rolls back, and the message is retried with backoff and finally dead-lettered.
// Return Reject(CodePermanent, ...) to dead-letter it immediately. handle must have no effect
// outside tx.
func (c *Client[Tx]) Subscribe(name string, handle func(ctx context.Context, tx Tx, m Message) error, opts ...SubscribeOption) error {
	s := subscription{concurrency: 4}
	for _, opt := range opts {
		opt(&s)
	}

	source, canReceive := c.config.Queue.(queue.Queue)

	c.mu.Lock()
	defer c.mu.Unlock()
	err := errors.Join(
		checkName("the subscription's name", name),
		require(handle != nil, "Subscribe requires a handler"),
		require(canReceive, "Subscribe requires a Config.Queue that implements queue.Queue"),
		require(len(c.consumers) == 0, "Config.Queue already has a subscription; a second would take half of its messages"),
		require(s.concurrency > 0, "WithConcurrency must be positive"),
		notNegative("WithMaxAttempts", s.maxAttempts),
		notNegative("WithHandlerTimeout", s.timeout),
	)
	if err != nil {
		return err
	}

	write := func(ctx context.Context, d queue.Delivery) (first bool, err error) {
		m := newMessage(d.Message, d.Attempt)
		m.SentAt = d.SentAt
		err = s.wrap(ctx, m, 0, func(ctx context.Context) (err error) {
			first, err = c.applyMessage(ctx, name, m, handle)
			return err
		})
		return first, err
	}
	consumer, err := inbox.New(source, c.db, write, inbox.Config{
		Consumer:    c.consumerName(name),
		MaxAttempts: s.maxAttempts,
		Timeout:     s.timeout,
		Clock:       c.config.Clock,
		Logger:      c.config.Logger,
		Observe:     func(event string, d queue.Delivery) { c.observeMessage(name, event, d) },
	})
	if err != nil {
		return err
	}

	c.consumers[name] = consumer
	c.tasks.Add(worker.Loop{Name: "consume:" + name, Idle: 20 * time.Millisecond, Concurrency: s.concurrency, Step: consumer.RunOnce})
	if s.timeout > 0 {
		c.tasks.Add(worker.Loop{Name: "extend:" + name, Idle: 100 * time.Millisecond, Step: consumer.ExtendOnce})
	}
	return nil
}

// wrap runs apply inside the middleware from index i on.
func (s *subscription) wrap(ctx context.Context, m Message, i int, apply func(context.Context) error) error {
	if i == len(s.middleware) {
		return apply(ctx)
	}
	return s.middleware[i](ctx, m, func(ctx context.Context) error { return s.wrap(ctx, m, i+1, apply) })
}

// applyMessage records m in the inbox and, unless it is a duplicate, handles it in the same transaction.
func (c *Client[Tx]) applyMessage(ctx context.Context, name string, m Message, handle func(context.Context, Tx, Message) error) (bool, error) {
	key := core.InboxKey{Consumer: c.consumerName(name), Source: m.Source, EventID: m.ID}
	now := c.config.Clock.Now()

	var first bool
	err := c.transactWithRetry(ctx, store.TxOptions{Name: "inbox.apply"}, func(ctx context.Context, tx Tx) (err error) {
		if first, err = inbox.In(c.db.Within(tx)).Once(ctx, key, now); err != nil || !first {
			return err
		}
		return handle(ctx, tx, m)
	})
	return err == nil && first, err
}

func (c *Client[Tx]) consumerName(subscription string) string {
	return c.config.Service + "/" + subscription
}

func (c *Client[Tx]) observeMessage(name, event string, d queue.Delivery) {
	if event == inbox.ObservedDeadLettered {
		c.config.Logger.Error("message dead-lettered; fix the cause and redrive it", "subscription", name, "id", d.ID, "type", d.Type)
	}
	c.observe("inbox", name, event, newMessage(d.Message, d.Attempt).ID)
}
