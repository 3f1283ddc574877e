package client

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

// ofMessage reports whether scope is a Message.Scope of this service.
func (c *Client) ofMessage(scope retrytype.Scope) bool {
	return strings.HasPrefix(scope.Endpoint, core.MessageEndpoint+core.WithoutRegion(c.config.Service)+"/")
}

// newMessage converts a broker's message to the form that a handler receives.
func newMessage(m queue.Message, attempt int) core.Message {
	message := core.Message{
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
		cutShardPrefix(&message)
	}
	return message
}

// lacksType reports whether m is from another producer and has no type, so that it is unknown whether
// a subscription wants it. The type may be in the body, or in a header that is not read. An event that
// retryproof has published without a type is known to have none.
func lacksType(m queue.Message) bool {
	if m.Type != "" {
		return false
	}
	_, _, published := retrytype.CutInstallation(m.ID)
	return !published
}

// Subscription holds the handler and the configuration of retryproof.Client.Subscribe.
type Subscription struct {
	Handle func(ctx context.Context, tx any, m core.Message) error

	Types       outbox.Types
	RenamedFrom string
	Concurrency int
	BatchSize   int
	MessageID   func(core.Message) (string, error)
	ShardBy     *MessageRule // nil without Config.Topology.ShardKey
	MaxAttempts int
	Timeout     time.Duration
	Middleware  []func(context.Context, core.Message, func(context.Context) error) error
	Preload     Preload
}

// Preload reads what a batch of messages needs.
type Preload func(context.Context, []core.Message) context.Context

// subscription is a [Subscription] that this process consumes.
type subscription struct {
	Subscription
	*inbox.Consumer

	consumer string // the subscription's full name at the broker
	identity string // its name in the inbox, which has no Region
	label    string // the name given to Subscribe
}

// Subscribe implements retryproof.Client.Subscribe.
func (c *Client) Subscribe(name string, definition Subscription) error {
	s := &subscription{Subscription: definition}
	if err := s.initSharding(c.config.Topology.ShardKey); err != nil {
		return err
	}
	s.label = name
	s.Concurrency = cmp.Or(s.Concurrency, 16)
	stored := cmp.Or(s.RenamedFrom, name)
	records := inbox.Records{DB: c.db, Service: c.config.Service, Subscription: stored}
	s.consumer, s.identity = records.Name(), core.WithoutRegion(records.Service)+"/"+stored

	c.mu.Lock()
	defer c.mu.Unlock()
	err := errors.Join(
		checkName("the subscription's name", name),
		checkName("the subscription's former name", cmp.Or(s.RenamedFrom, "none")),
		require(s.Handle != nil, "Subscribe requires a handler"),
		require(c.source() != nil, "cannot subscribe: the value in Config.Queue has no methods for receiving messages; "+
			"set it to a full queue.Queue, or to nil to deliver events through the database"),
		require(c.region == "" || c.config.Queue == nil, "a service with a Region cannot subscribe at a broker, "+
			"which could redeliver a message to another Region; set Config.Queue to nil"),
		require(c.consumers[name] == nil && c.consumers[stored] == nil, "Subscribe was already called with this name; use a unique name"),
		notNegative("SubscriptionConfig.Concurrency", s.Concurrency),
		require(s.Types == nil || len(s.Types) > 0, "SubscriptionConfig.Types is empty; name a type, or leave it nil for all"),
		notNegative("SubscriptionConfig.BatchSize", s.BatchSize),
		notNegative("SubscriptionConfig.MaxAttempts", s.MaxAttempts),
		notNegative("SubscriptionConfig.Timeout", s.Timeout),
	)
	if err != nil {
		return err
	}

	apply := func(ctx context.Context, batch *inbox.Batch) error {
		call := &batchCall{subscription: s, client: c, batch: batch}
		return call.run(ctx)
	}
	gate := &scheduler.Gate{Scheduler: c.control.Scheduler, Kind: "subscription", Name: stored}
	s.Consumer, err = inbox.New(c.source().Features(), records, apply, inbox.Config{
		MaxBatch:    max(s.BatchSize, 1),
		Concurrency: c.budget.Cap(s.Concurrency),
		Budget:      c.budget,
		Policy:      &poison.Policy{MaxAttempts: s.MaxAttempts},
		Gate:        gate,
		Timeout:     s.Timeout,
		Clock:       c.config.Clock,
		Logger:      c.config.Logger.With("subscription", name),
		Ignored: func(ctx context.Context, all []queue.Delivery) ([]queue.Delivery, error) {
			return c.ignored(ctx, s, all)
		},
		Observe: func(event string, d queue.Delivery) {
			c.observe("inbox", name, event, retrytype.EscapeID(newMessage(d.Message, d.Attempt).ID))
		},
	})
	if err != nil {
		return err
	}

	// Make the manifest compare the new name with earlier releases before the subscription's task does
	// any work. The comparison waits for c.mu, so it also sees the queue that is added below.
	c.manifest.Changed()
	if len(c.consumers) == 0 {
		c.addQueueTasks()
	}
	c.control.Scheduler.AddSource(c.inspect(gate.Kind, stored))
	c.consumers[name], c.consumers[stored] = s, s
	c.addConsumer("consume:"+name, s)
	return nil
}

// addConsumer adds the task that receives and handles the messages of s: one for a broker, or else
// one for each shard of the database's queue.
func (c *Client) addConsumer(task string, s *subscription) {
	loop := func(source inbox.Source) worker.Loop {
		consume := func(ctx context.Context) (int, error) {
			if c.membership.left.Load() {
				return 0, nil // receiving would join the subscription again
			}
			return s.RunOnce(ctx, source)
		}
		return worker.Loop{
			Name:        task,
			Step:        c.afterSubscribing(consume),
			Idle:        20 * time.Millisecond, // a broker's Receive blocks
			Concurrency: s.Concurrency,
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
func (c *Client) addQueueTasks() {
	if broker, ok := c.config.Queue.(queue.Queue); ok {
		c.addMembershipTask(broker)
	}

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

// pollQueue wakes the subscriptions that have messages in the database's queue. If the service has
// switched to a broker, their tasks no longer read that queue, so pollQueue handles the messages
// itself and returns their number. Replicas that have not switched yet may keep adding messages.
func (c *Client) pollQueue(ctx context.Context, local *outbox.Queue) (handled int, _ error) {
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

// ignored returns the deliveries that can be acknowledged without handling, because neither s nor a
// newer release of s subscribes to their types. If the stored subscriptions cannot be read, it is
// unknown what a newer release wants. ignored then returns the error, together with all deliveries
// that s does not want.
func (c *Client) ignored(ctx context.Context, s *subscription, all []queue.Delivery) ([]queue.Delivery, error) {
	var others []queue.Delivery
	for _, d := range all {
		if !s.Types.Has(d.Type) && !lacksType(d.Message) {
			others = append(others, d)
		}
	}
	if others == nil {
		return nil, nil
	}

	ctx, cancel := c.bound(ctx)
	defer cancel()
	stored, err := c.local.Subscriptions(ctx)
	if err != nil {
		return others, err
	}
	wantedByNewer := func(d queue.Delivery) bool { return stored.Added(s.consumer, s.Types, d.Type) }
	return slices.DeleteFunc(others, wantedByNewer), nil
}

// afterSubscribing wraps a background task so that it first creates all of the client's
// subscriptions. A subscription that does not exist yet would miss the events that are sent in the
// meantime.
func (c *Client) afterSubscribing(step func(context.Context) (int, error)) func(context.Context) (int, error) {
	return func(ctx context.Context) (int, error) {
		if err := c.createSubscriptions(ctx); err != nil {
			return 0, err
		}
		return step(ctx)
	}
}

// createSubscriptions registers the client's subscriptions in the database and creates them at the
// broker, if there is one. After a success, it repeats that only if Subscribe has added another.
func (c *Client) createSubscriptions(ctx context.Context) error {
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

// register stores the definitions of the subscriptions with the current time, in one write. That
// shows other processes which subscriptions still have a consumer.
func (c *Client) register(ctx context.Context, all map[string]*subscription) error {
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
			stored.Register(name, outbox.Definition{Types: all[name].Types, TopicID: topic, SeenAt: now})
		}
		return nil
	})
}

// reportReplaced records a conflict for each named subscription whose stored topic ID differs from
// topic. The broker's topic was then recreated or replaced, and unhandled events may be lost. A broker
// deletes a topic's offsets together with the topic, so only the ID in the database can show that.
func (c *Client) reportReplaced(ctx context.Context, names []string, topic string) error {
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
func (c *Client) unsubscribe(ctx context.Context, name string) error {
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

// checkSubscriptions records that this client's subscriptions still have a consumer. It then opens a
// conflict for each stored subscription that no process has consumed recently.
func (c *Client) checkSubscriptions(ctx context.Context) (int, error) {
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
func (s *subscription) wrap(ctx context.Context, m core.Message, i int, apply func(context.Context) error) error {
	if i == len(s.Middleware) {
		return apply(ctx)
	}
	return s.Middleware[i](ctx, m, func(ctx context.Context) error { return s.wrap(ctx, m, i+1, apply) })
}

// source returns the queue that subscriptions receive from, or nil if Config.Queue implements only
// [Sender] and so cannot receive.
func (c *Client) source() inbox.Source {
	if c.config.Queue == nil {
		return c.local
	}
	source, _ := c.config.Queue.(queue.Queue)
	return source
}

func (c *Client) inbox(subscription string) inbox.Records {
	if consumer := c.consumer(subscription); consumer != nil {
		return consumer.Records() // it may have a former name
	}
	return inbox.Records{DB: c.db, Service: c.config.Service, Subscription: subscription}
}

// subscriptions returns the client's subscriptions by their full names.
func (c *Client) subscriptions() map[string]*subscription {
	c.mu.Lock()
	defer c.mu.Unlock()

	all := map[string]*subscription{}
	for _, s := range c.consumers { // order: the result is a map
		all[s.consumer] = s
	}
	return all
}

func (c *Client) consumer(name string) *subscription {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.consumers[name]
}
