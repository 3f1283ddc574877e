package retryproof

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// Message is an [Event] as a subscriber receives it. Messages are duplicates if they have the same
// Source, Service, Type and ID.
type Message struct {
	// Source and Service identify the publisher by its [retrytype.InstallationID] and Config.Service. If the
	// publisher does not use retryproof, Source is the CloudEvents source, if any, and Service is
	// empty.
	Source  string
	Service string

	ID      string
	Type    string
	Group   string
	Body    []byte
	Headers map[string]string
	Trace   string    // the W3C trace context from the header "traceparent"
	Attempt int       // the number of this delivery, starting at 1
	SentAt  time.Time // when the message was sent to the queue; zero if unknown or in a [DeadLetter]
}

func newMessage(m queue.Message, attempt int) Message {
	message := Message{
		Source:  m.Source,
		ID:      m.ID,
		Type:    m.Type,
		Group:   m.Group,
		Body:    m.Body,
		Headers: m.Headers,
		Trace:   m.Headers[core.TraceParent],
		Attempt: attempt,
	}
	if source, id, ok := retrytype.CutInstallation(m.ID); ok {
		message.Source, message.Service, message.ID = string(source), m.Source, id
		message.Group = strings.TrimPrefix(m.Group, message.Source+":")
	}
	return message
}

// ErrUnknownType is the error for a handler to return when it does not recognize a message that a
// newer release may understand. The message is retried, so that an upgraded replica can handle it,
// and is dead-lettered if none does.
var ErrUnknownType = inbox.ErrUnknownType

// SubscribeOption is an option of [Client.Subscribe].
type SubscribeOption func(*subscription)

type subscription struct {
	consumer    string // the subscription's full name at the broker and in the inbox
	formerName  string
	concurrency int
	batchSize   int
	identify    func(Message) (string, error)
	maxAttempts int
	timeout     time.Duration
	middleware  []func(context.Context, Message, func(context.Context) error) error
}

// RenamedFrom declares that the subscription was renamed. Its waiting messages, handled IDs and
// dead letters stay under the name it first had, so old and new releases can run together. Keep the
// option for as long as the subscription exists. Methods of [Client] accept either name.
func RenamedFrom(name string) SubscribeOption {
	return func(s *subscription) { s.formerName = name }
}

// WithConcurrency sets how many transactions each process runs concurrently for the subscription.
// The default is 4.
func WithConcurrency(n int) SubscribeOption { return func(s *subscription) { s.concurrency = n } }

const defaultBatchSize = 128

// WithBatchSize sets how many waiting messages may share a transaction. A message never waits for
// a batch to fill, and batches shrink if they are slow or conflict. The default is 128, or 1 with
// [WithMiddleware]. Use 1 if the handler changes transaction-wide state, as SET LOCAL does.
//
// In a batch, the middleware calls of all messages are nested around the one transaction.
// Middleware must then not hold a lock while it calls next, because next runs the middleware for
// the later messages. next may also return the error of another message.
func WithBatchSize(n int) SubscribeOption { return func(s *subscription) { s.batchSize = n } }

// WithMessageID takes each message's ID from extract, for producers that put it in the body or a
// custom header. The ID must be the same when a message is resent. An error or an empty ID
// dead-letters the message.
func WithMessageID(extract func(Message) (string, error)) SubscribeOption {
	return func(s *subscription) { s.identify = extract }
}

// WithMaxAttempts sets the number of deliveries after which a failing message is dead-lettered. The
// default is 20, which takes up to about 15 minutes. During an apparent outage (no other message
// succeeds, or the error has a code such as [retrytype.CodeUnavailable]), retries continue past the limit for
// one to two days.
func WithMaxAttempts(n int) SubscribeOption { return func(s *subscription) { s.maxAttempts = n } }

// WithHandlerTimeout limits the time to handle one batch of messages. The default is 80% of the
// queue's visibility timeout, or 24 seconds if the queue has none.
func WithHandlerTimeout(d time.Duration) SubscribeOption {
	return func(s *subscription) { s.timeout = d }
}

// WithMiddleware runs m around every delivery, including duplicates, outside the transaction.
// Calling next runs the transaction and the handler. The message is acknowledged if m returns nil,
// unless its batch fails; see [WithBatchSize]. The first middleware added is the outermost.
func WithMiddleware(m func(ctx context.Context, m Message, next func(context.Context) error) error) SubscribeOption {
	return func(s *subscription) { s.middleware = append(s.middleware, m) }
}

// Subscribe makes [Client.Run] pass each message to handle. The message's identity commits in the
// same transaction as the handler's writes (the inbox pattern), so a redelivery within
// Config.InboxRetention has no effect.
//
// Every subscription receives every message, and the replicas of a service share the work. name has
// the same syntax as Config.Service. Subscribe to all names before calling Run: a new subscription
// may not receive events that were sent before it existed. To rename one, use [RenamedFrom], and
// to remove one, [Client.Unsubscribe]. A subscription that no process has defined for 10 minutes is
// reported as a conflict in package admin.
//
// Messages come from Config.Queue. Without one, they are the service's own events, which are then
// queued in the database.
//
// An error or panic rolls back, and the message is retried with backoff and finally dead-lettered.
// An error from [retrytype.Reject] with [retrytype.CodePermanent] or [retrytype.CodeInvalid] dead-letters it immediately. handle
// must have no effect outside tx, which may roll back because of another message; see
// [WithBatchSize].
func (c *Client[Tx]) Subscribe(name string, handle func(ctx context.Context, tx Tx, m Message) error, opts ...SubscribeOption) error {
	s := newSubscription(opts)
	stored := cmp.Or(s.formerName, name)
	records := inbox.Records{DB: c.db, Service: c.config.Service, Subscription: stored}
	s.consumer = records.Name()

	c.mu.Lock()
	defer c.mu.Unlock()
	err := errors.Join(
		checkName("the subscription's name", name),
		checkName("the subscription's former name", cmp.Or(s.formerName, "none")),
		require(handle != nil, "Subscribe requires a handler"),
		require(c.source() != nil, "cannot subscribe: the value in Config.Queue has no methods for receiving messages; "+
			"set it to a full queue.Queue, or to nil to deliver events through the database"),
		require(c.consumers[name] == nil && c.consumers[stored] == nil, "Subscribe was already called with this name; use a unique name"),
		require(s.concurrency > 0, "the argument of WithConcurrency must be positive"),
		notNegative("WithBatchSize", s.batchSize),
		notNegative("WithMaxAttempts", s.maxAttempts),
		notNegative("WithHandlerTimeout", s.timeout),
	)
	if err != nil {
		return err
	}

	apply := func(ctx context.Context, batch *inbox.Batch) error {
		call := &batchCall[Tx]{subscription: s, client: c, handle: handle, batch: batch}
		return call.run(ctx)
	}
	config := inbox.Config{
		MaxAttempts: s.maxAttempts,
		MaxBatch:    s.batchSize,
		Concurrency: s.concurrency,
		Poison:      new(poison.Detector),
		Timeout:     s.timeout,
		Clock:       c.config.Clock,
		Logger:      c.config.Logger.With("subscription", name),
		Observe: func(event string, d queue.Delivery) {
			c.observe("inbox", name, event, retrytype.EscapeID(newMessage(d.Message, d.Attempt).ID))
		},
	}
	consumer, err := inbox.New(c.source(), records, apply, config)
	switch {
	case err != nil:
	case c.local == nil:
		err = c.addDrain(name, records, apply, config)
	case len(c.consumers) == 0:
		err = c.addRelays(c.local)
	}
	if err == nil {
		c.addConsumer(name, s, consumer)
	}
	return err
}

// addDrain adds a background task that handles the messages that were queued in the database before
// the service switched to a broker (Config.Queue). The task keeps polling, because replicas that
// have not switched yet may add more during a deployment.
func (c *Client[Tx]) addDrain(name string, records inbox.Records, apply inbox.Handler, config inbox.Config) error {
	consumer, err := inbox.New(c.databaseQueue(), records, apply, config)
	if err == nil {
		c.tasks.Add(worker.Loop{Name: "drain:" + name, Idle: time.Minute, MaxBackoff: time.Minute, Step: consumer.RunOnce})
	}
	return err
}

func (c *Client[Tx]) databaseQueue() *outbox.Queue {
	return &outbox.Queue{DB: c.db, Service: c.config.Service, Clock: c.config.Clock, Rand: c.config.Rand}
}

func newSubscription(opts []SubscribeOption) *subscription {
	s := &subscription{concurrency: 4}
	for _, opt := range opts {
		opt(s)
	}

	switch {
	case s.batchSize != 0:
	case len(s.middleware) > 0:
		s.batchSize = 1
	default:
		s.batchSize = defaultBatchSize
	}
	return s
}

func (c *Client[Tx]) addConsumer(name string, s *subscription, consumer *inbox.Consumer) {
	loop := worker.Loop{
		Name:        "consume:" + name,
		Step:        c.afterSubscribing(consumer.RunOnce),
		Idle:        20 * time.Millisecond, // a broker's Receive blocks
		Concurrency: s.concurrency,
		SlowAfter:   500 * time.Millisecond,
	}
	if c.local != nil {
		loop.Idle, loop.Wake = c.config.Outbox.pollInterval(), c.local.Signal(s.consumer)
		loop.Polls = true
	}

	c.consumers[name], c.consumers[consumer.Records().Subscription] = consumer, consumer
	c.tasks.Add(loop)
	if s.timeout > 0 {
		c.tasks.Add(worker.Loop{Name: "extend:" + name, Idle: 100 * time.Millisecond, Step: consumer.ExtendOnce})
	}
}

// afterSubscribing wraps a background task so that it first creates all of the client's
// subscriptions at the queue. A subscription that does not exist yet would miss the events that are
// sent in the meantime.
func (c *Client[Tx]) afterSubscribing(step func(context.Context) (int, error)) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) {
		if err := c.rejectUndeclaredRename(ctx); err != nil {
			return 0, err
		}
		for _, name := range c.subscriptions() {
			if err := c.consumer(name).Subscribe(ctx); err != nil {
				return 0, err
			}
		}
		return step(ctx)
	}
}

// rejectUndeclaredRename returns an error if this client has a new subscription and lacks a stored
// one. If that is a rename, both would apply the same events. It reads the database only until it
// has succeeded.
func (c *Client[Tx]) rejectUndeclaredRename(ctx context.Context) error {
	names := c.subscriptions()
	if int(c.checked.Load()) == len(names) {
		return nil
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	missing, err := c.databaseQueue().Subscriptions(ctx)
	if err != nil {
		return err
	}
	added := slices.IndexFunc(names, func(name string) bool { return missing[c.inbox(name).Name()].IsZero() })
	for _, name := range slices.Concat(names, c.config.OtherSubscriptions) {
		delete(missing, c.inbox(name).Name())
	}

	if added >= 0 && len(missing) > 0 {
		return invalid("subscription %q is new and %q is no longer defined; pass RenamedFrom to Subscribe, "+
			"or list the old name in Config.OtherSubscriptions", names[added], missing.Names()[0])
	}
	c.checked.Store(int64(len(names)))
	return nil
}

// Unsubscribe deletes a subscription that the service no longer consumes, and its waiting messages,
// from the database. A subscription keeps collecting events until it is deleted. If Config.Queue is
// set, delete it at the broker afterwards.
//
// It returns [retrytype.CodeInProgress] until no process has run the subscription for 10 minutes, because a
// deployment that removes it may still be aborted. After any other error, call Unsubscribe again.
func (c *Client[Tx]) Unsubscribe(ctx context.Context, name string) error {
	err := errors.Join(
		checkName("the subscription's name", name),
		require(c.consumer(name) == nil, "cannot delete a subscription that this Client consumes; "+
			"remove its Subscribe call first"),
	)
	if err != nil {
		return err
	}

	ctx, cancel := c.bound(ctx)
	defer cancel()
	return c.databaseQueue().Unsubscribe(ctx, c.inbox(name).Name())
}

// checkSubscriptions marks this client's subscriptions as live, and records a conflict for each
// stored one that is not.
func (c *Client[Tx]) checkSubscriptions(ctx context.Context) (int, error) {
	if err := c.rejectUndeclaredRename(ctx); err != nil {
		return 0, err
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	registry := c.databaseQueue()
	for _, name := range c.subscriptions() {
		if err := registry.Subscribe(ctx, c.inbox(name).Name()); err != nil {
			return 0, err
		}
	}

	stored, err := registry.Subscriptions(ctx)
	for _, name := range stored.Names() {
		if !stored.Live(name, c.config.Clock.Now()) {
			_, failed := c.control.ReportStranded(ctx, "subscription "+name,
				"no process consumes it; restore it, declare its rename with RenamedFrom, or call Unsubscribe")
			err = errors.Join(err, failed)
		}
	}
	return 0, err
}

// wrap runs apply inside the subscription's middleware chain, starting with the middleware at index
// i.
func (s *subscription) wrap(ctx context.Context, m Message, i int, apply func(context.Context) error) error {
	if i == len(s.middleware) {
		return apply(ctx)
	}
	return s.middleware[i](ctx, m, func(ctx context.Context) error { return s.wrap(ctx, m, i+1, apply) })
}

// source returns the queue that subscriptions receive from, or nil if Config.Queue implements only
// [Sender] and so cannot receive.
func (c *Client[Tx]) source() queue.Queue {
	if c.local != nil {
		return c.local
	}
	source, _ := c.config.Queue.(queue.Queue)
	return source
}

func (c *Client[Tx]) inbox(subscription string) inbox.Records {
	if consumer := c.consumer(subscription); consumer != nil {
		return consumer.Records() // it may have a former name
	}
	return inbox.Records{DB: c.db, Service: c.config.Service, Subscription: subscription}
}

func (c *Client[Tx]) subscriptions() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Sorted(maps.Keys(c.consumers))
}

func (c *Client[Tx]) consumer(name string) *inbox.Consumer {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.consumers[name]
}
