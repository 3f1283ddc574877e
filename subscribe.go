package retryproof

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/manifest"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// Message is an [Event] as a subscriber receives it. Messages are duplicates if they have the same
// Source, Service, Type and ID, and the same shard key if there is one.
type Message struct {
	// Source and Service identify the publisher by its [retrytype.InstallationID] and Config.Service. If the
	// publisher does not use retryproof, Source is the CloudEvents source, if any, and Service is
	// empty. If the publisher sets Config.Topology.ShardKey, Source ends in "/" and the event's shard key.
	// Neither is authenticated: any producer that can write to the broker can set them.
	Source  string
	Service string

	ID      string
	Type    string
	Group   string
	Body    []byte
	Headers map[string]string
	Trace   string    // the W3C trace context from the header "traceparent"
	Attempt int       // the number of this delivery, starting at 1
	SentAt  time.Time // when the message was sent to the queue; zero if unknown or in a dead letter

	consumer, shardKey string
}

// Scope returns an idempotency scope for work that the message causes, such as an operation that the
// handler starts. It is the same for every redelivery and duplicate, also after [RenamedFrom], and
// differs between subscriptions. Its caller is the message's shard key, if Config.Topology.ShardKey is set.
func (m Message) Scope() retrytype.Scope {
	key := retrytype.Derive("msg", m.Source, m.Service, m.Type, m.ID)
	return retrytype.Scope{Endpoint: messageEndpoint + m.consumer, Caller: m.shardKey, Key: retrytype.Key(key)}
}

const messageEndpoint = "subscription "

// ofMessage reports whether scope is a [Message.Scope] of this service.
func (c *Client[Tx]) ofMessage(scope retrytype.Scope) bool {
	return strings.HasPrefix(scope.Endpoint, messageEndpoint+core.WithoutRegion(c.config.Service)+"/")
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

	// A retryproof publisher prefixes the ID and group with its installation ID, and sends its service
	// as the source. Other producers' messages stay as they are.
	if source, id, ok := retrytype.CutInstallation(m.ID); ok {
		message.Source = string(source)
		message.Service = m.Source
		message.ID = id
		message.Group = strings.TrimPrefix(m.Group, message.Source+":")
		message.cutShardPrefix()
	}
	return message
}

// ErrUnknownType is the error for a handler to return when it does not recognize a message that a
// newer release may understand. The message is retried, so that an upgraded replica can handle it,
// and is dead-lettered if none does.
var ErrUnknownType = inbox.ErrUnknownType

type subscription struct {
	*inbox.Consumer

	consumer    string // the subscription's full name at the broker
	identity    string // its name in the inbox, which has no Region
	types       outbox.Types
	label       string // the name given to Subscribe
	formerName  string
	concurrency int
	batchSize   int
	identify    func(Message) (string, error)
	shardBy     *messageRule // nil without Config.Topology.ShardKey
	maxAttempts int
	timeout     time.Duration
	middleware  []func(context.Context, Message, func(context.Context) error) error
	preload     func(context.Context, []Message) context.Context
}

// Subscribe makes [Client.Run] pass each message to handle. The message's identity commits in the
// same transaction as the handler's writes (the inbox pattern), so a redelivery within
// Config.Retention.Inbox has no effect.
//
// Every subscription receives every message of its [Types], and the replicas of a service share the work. name has
// the same syntax as Config.Service. Subscribe to all names before calling Run: a new subscription
// may not receive events that were sent before it existed. To rename one, use [RenamedFrom], and
// to remove one, admin.Admin.Unsubscribe. A subscription that no process has defined for 10 minutes is
// reported as a conflict in package admin.
//
// Messages come from Config.Queue. Without one, they are the service's own events, which are then
// queued in the database.
//
// An error or panic rolls back, and the message is retried with backoff and finally dead-lettered.
// An error from [retrytype.Reject] with [retrytype.CodePermanent] or [retrytype.CodeInvalid] dead-letters it immediately. handle
// must have no effect outside tx.
func (c *Client[Tx]) Subscribe(name string, handle func(ctx context.Context, tx Tx, m Message) error, opts ...SubscribeOption) error {
	s := &subscription{concurrency: 16}
	for _, opt := range opts {
		opt(s)
	}
	if err := s.initSharding(c.config.Topology.ShardKey); err != nil {
		return err
	}
	s.label = name
	stored := cmp.Or(s.formerName, name)
	records := inbox.Records{DB: c.db, Service: c.config.Service, Subscription: stored}
	s.consumer, s.identity = records.Name(), core.WithoutRegion(records.Service)+"/"+stored

	c.mu.Lock()
	defer c.mu.Unlock()
	err := errors.Join(
		checkName("the subscription's name", name),
		checkName("the subscription's former name", cmp.Or(s.formerName, "none")),
		require(handle != nil, "Subscribe requires a handler"),
		require(c.source() != nil, "cannot subscribe: the value in Config.Queue has no methods for receiving messages; "+
			"set it to a full queue.Queue, or to nil to deliver events through the database"),
		require(c.region == "" || c.config.Queue == nil, "a service with a Region cannot subscribe at a broker, "+
			"which could redeliver a message to another Region; set Config.Queue to nil"),
		require(c.consumers[name] == nil && c.consumers[stored] == nil, "Subscribe was already called with this name; use a unique name"),
		require(s.concurrency > 0, "the argument of WithConcurrency must be positive"),
		require(s.types == nil || len(s.types) > 0, "Types requires at least one type"),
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
	gate := &scheduler.Gate{Scheduler: c.control.Scheduler, Kind: "subscription", Name: stored}
	s.Consumer, err = inbox.New(c.source().Features(), records, apply, inbox.Config{
		MaxBatch:    max(s.batchSize, 1),
		Concurrency: c.budget.Cap(s.concurrency),
		Budget:      c.budget,
		Policy:      &poison.Policy{MaxAttempts: s.maxAttempts},
		Gate:        gate,
		Timeout:     s.timeout,
		Clock:       c.config.Clock,
		Logger:      c.config.Logger.With("subscription", name),
		Ignored:     func(ctx context.Context, all []queue.Delivery) []queue.Delivery { return c.ignored(ctx, s, all) },
		Observe: func(event string, d queue.Delivery) {
			c.observe("inbox", name, event, retrytype.EscapeID(newMessage(d.Message, d.Attempt).ID))
		},
	})
	if err != nil {
		return err
	}

	// Have the new name compared with earlier releases before its task does any work. The comparison
	// waits for c.mu, so it includes what is added below.
	c.manifest.Changed()
	if len(c.consumers) == 0 {
		c.addQueueTasks()
	}
	c.control.Scheduler.AddSource(c.inspect(gate.Kind, stored))
	c.consumers[name], c.consumers[stored] = s, s
	c.addConsumer("consume:"+name, s)
	return nil
}

func (c *Client[Tx]) addConsumer(task string, s *subscription) {
	loop := func(source inbox.Source) worker.Loop {
		return worker.Loop{
			Name:        task,
			Step:        c.afterSubscribing(func(ctx context.Context) (int, error) { return s.RunOnce(ctx, source) }),
			Idle:        20 * time.Millisecond, // a broker's Receive blocks
			Concurrency: s.concurrency,
		}
	}
	if c.config.Queue != nil {
		c.tasks.Add(loop(c.source()))
		return
	}

	c.control.Scheduler.EachShard(task, c.local.Signal(s.consumer), func(shard *scheduler.Scheduler) {
		local := c.local.On(shard.Shard, shard.DB)
		l := loop(local)
		l.Idle, l.Wake, l.Passive = c.config.Outbox.pollInterval(), local.Signal(s.consumer), true // see pollQueue
		shard.AddTask(l)
	})
}

// addQueueTasks adds the tasks that all subscriptions share.
func (c *Client[Tx]) addQueueTasks() {
	idle := time.Minute
	if c.config.Queue == nil {
		c.addRelays()
		idle = 2 * c.config.Outbox.pollInterval() // it finds only what other processes have left
	}

	c.control.Scheduler.EachShard("queue", nil, func(shard *scheduler.Scheduler) {
		step := func(ctx context.Context) (int, error) { return c.pollQueue(ctx, c.local.On(shard.Shard, shard.DB)) }
		shard.AddTask(worker.Loop{Name: "queue", Step: c.afterSubscribing(step), Idle: idle, Polls: true})
	})
}

// pollQueue wakes the subscriptions that have messages in the database. If the service has switched
// to a broker, it handles them itself. Replicas that have not switched yet may add more.
func (c *Client[Tx]) pollQueue(ctx context.Context, local *outbox.Queue) (handled int, _ error) {
	bounded, cancel := c.bound(ctx)
	defer cancel()

	all := c.subscriptions()
	waiting, err := local.Waiting(bounded, slices.Sorted(maps.Keys(all)))
	for _, name := range waiting {
		if c.config.Queue == nil {
			local.Signal(name).Notify()
			continue
		}
		n, failed := all[name].RunOnce(ctx, local)
		handled += n
		err = errors.Join(err, failed)
	}
	return handled, err
}

// ignored returns the deliveries of types that neither s nor a newer release of it wants. The
// remaining ones of other types fail with [ErrUnknownType].
func (c *Client[Tx]) ignored(ctx context.Context, s *subscription, all []queue.Delivery) (others []queue.Delivery) {
	for _, d := range all {
		if !s.types.Has(d.Type) {
			others = append(others, d)
		}
	}
	if others == nil {
		return nil
	}

	ctx, cancel := c.bound(ctx)
	defer cancel()
	stored, err := c.local.Subscriptions(ctx)
	if err != nil {
		return nil // a newer release may want any of them
	}
	return slices.DeleteFunc(others, func(d queue.Delivery) bool { return stored.Added(s.consumer, s.types, d.Type) })
}

// afterSubscribing wraps a background task so that it first creates all of the client's
// subscriptions. A subscription that does not exist yet would miss the events that are sent in the
// meantime.
func (c *Client[Tx]) afterSubscribing(step func(context.Context) (int, error)) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) {
		if err := c.createSubscriptions(ctx); err != nil {
			return 0, err
		}
		return step(ctx)
	}
}

func (c *Client[Tx]) createSubscriptions(ctx context.Context) error {
	all := c.subscriptions()
	if err := c.manifest.Check(ctx); err != nil {
		return err
	}
	if int(c.subscribed.Load()) == len(all) {
		return nil
	}
	if err := c.register(ctx, all); err != nil {
		return err
	}

	if broker, ok := c.config.Queue.(queue.Queue); ok {
		for _, name := range slices.Sorted(maps.Keys(all)) {
			ctx, cancel := c.bound(ctx)
			err := broker.Subscribe(ctx, name)
			cancel()
			if err != nil {
				return fmt.Errorf("create subscription %s: %w", name, err)
			}
		}
	}
	c.subscribed.Store(int64(len(all)))
	return nil
}

// register marks the subscriptions as live, in one write.
func (c *Client[Tx]) register(ctx context.Context, all map[string]*subscription) error {
	if len(all) == 0 {
		return nil
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	now := c.config.Clock.Now().UTC()
	names := slices.Sorted(maps.Keys(all))

	// Look for a replaced topic only at start-up or after a new Subscribe, not at each renewal.
	created := int(c.subscribed.Load()) == len(all)

	topic := c.source().Features().TopicID
	if !created && topic != "" {
		if err := c.reportReplaced(ctx, names, topic); err != nil {
			return err
		}
	}
	return c.local.Update(ctx, func(stored outbox.Subscriptions) error {
		for _, name := range names {
			stored.Register(name, outbox.Definition{Types: all[name].types, TopicID: topic, SeenAt: now})
		}
		return nil
	})
}

// reportReplaced records a conflict for each subscription that last read another topic. The broker
// deletes a topic's offsets with it, so only the database can tell.
func (c *Client[Tx]) reportReplaced(ctx context.Context, names []string, topic string) error {
	stored, err := c.local.Subscriptions(ctx)
	for _, name := range names {
		if slices.ContainsFunc(stored[name], func(d outbox.Definition) bool { return d.TopicID != "" && d.TopicID != topic }) {
			_, failed := c.control.ReportStranded(ctx, "topic of "+name,
				"the topic was recreated or replaced; publish again the events that were not handled before that")
			err = errors.Join(err, failed)
		}
	}
	return err
}

// unsubscribe implements admin.Admin.Unsubscribe.
func (c *Client[Tx]) unsubscribe(ctx context.Context, name string) error {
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
	if err := c.local.Unsubscribe(ctx, c.inbox(name).Name()); err != nil {
		return err
	}
	return c.manifest.Remove(ctx, manifest.Subscription, name)
}

// checkSubscriptions marks this client's subscriptions as live, and records a conflict for each
// stored one that is not.
func (c *Client[Tx]) checkSubscriptions(ctx context.Context) (int, error) {
	all := c.subscriptions()
	if err := c.manifest.Check(ctx); err != nil {
		return 0, err
	}
	if err := c.register(ctx, all); err != nil {
		return 0, err
	}
	ctx, cancel := c.bound(ctx)
	defer cancel()

	stored, err := c.local.Subscriptions(ctx)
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
func (c *Client[Tx]) source() inbox.Source {
	if c.config.Queue == nil {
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

// subscriptions returns the client's subscriptions by their full names.
func (c *Client[Tx]) subscriptions() map[string]*subscription {
	c.mu.Lock()
	defer c.mu.Unlock()

	all := map[string]*subscription{}
	for _, s := range c.consumers { // order: the result is a map
		all[s.consumer] = s
	}
	return all
}

func (c *Client[Tx]) consumer(name string) *subscription {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.consumers[name]
}
