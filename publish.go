package retryproof

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/poison"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
)

// Sender is the part of a broker that the outbox needs. Every [queue.Queue] is one; implement it to
// publish through an existing producer.
type Sender interface {
	// Send returns nil only after the broker has durably stored every message. It must keep the
	// order within each group and be safe for concurrent use. [queue.SendEach] implements it for a
	// producer that takes one message at a time.
	//
	// A message that fails is sent again with the same ID, not before the error's RetryAfter.
	// To dead-letter it instead, return
	// Reject(CodePermanent, ...).
	Send(ctx context.Context, messages ...queue.Message) error
}

// Event is a message for the transactional outbox. All fields are optional, and the strings are
// UTF-8 of at most [retrytype.MaxIDBytes].
//
// If Config.Topology.ShardKey is set, ID and Group belong to the transaction's shard key, which takes 24 of their bytes.
type Event struct {
	ID      string            // subscribers deduplicate by ID and Type; see [Client.Publish] for the default
	Type    string            // what happened, such as "order.placed"
	Group   string            // events of one group are delivered in order; defaults to no ordering
	Body    []byte            // delivered byte for byte
	Headers map[string]string // at most 8 KiB; see [queue.CheckHeaders]
	At      time.Time         // when it happened, sent as the header "ce-time"; defaults to now
	Trace   string            // W3C traceparent; defaults to the context's, see [Propagator]
}

// Publish adds events to the outbox in tx. If tx commits, [Client.Run] delivers them at least once.
// If it rolls back, they are never sent. tx may be any transaction on the client's database, or
// nil for the one that ctx carries.
//
// In a subscriber, in [Once] and in an operation's Prepare, Commit or Abort, an event's default ID is
// derived from that work and the event's place among those of its type. If the database loses the
// transaction, its rerun thus publishes duplicates that subscribers recognize. Elsewhere the ID is random.
// Set Event.ID if you publish several events of one type, such as one per account: in a rerun with
// another account, their places would shift. The client logs one warning if you do not.
//
// Events of one group from concurrent transactions stay in order only if each transaction first
// locks a common row, such as that of the purchase that the events are about. Jobs and operations that
// their subscribers start are not ordered; see docs/library/events.md.
func (c *Client[Tx]) Publish(ctx context.Context, tx Tx, events ...Event) error {
	tx, err := c.orContextTx(ctx, tx)
	if err != nil {
		return err
	}

	now := c.config.Clock.Now()
	complete := make([]core.Event, len(events))
	for i, e := range events {
		if e.ID == "" {
			e.ID = c.eventIDs.Next(ctx, c.config.Logger, "event "+e.Type)
		}
		if e.ID == "" {
			e.ID = entropy.Token(c.config.Rand)
		}
		if e.At.IsZero() {
			e.At = now
		}
		e.Headers = c.headersOf(ctx, e)
		core.CallersOf(ctx).AddTo(e.Headers)

		// Work that a subscriber starts takes turns by tenant, for which the event's group stands in.
		// Without a group, each event would count as a new tenant, so pass on the publisher's.
		if tenant := core.OriginTenant(ctx); e.Group == "" && tenant != "" {
			e.Headers[core.TenantHeader] = hashTenant(tenant)
		}
		e.Group = cmp.Or(e.Group, e.ID)
		setOriginHeader(&e, core.OriginTime(ctx, now))
		if err := c.addShardKey(ctx, &e); err != nil {
			return err
		}
		complete[i] = core.Event(e)
	}

	ctx, cancel := c.bound(ctx)
	defer cancel()
	if err := outbox.In(c.db.Within(tx), c.config.Service).Publish(ctx, now, complete...); err != nil {
		return err
	}

	if recorder := c.control.Recorder; recorder != nil {
		recorder.Published(complete)
	}
	for _, e := range complete {
		c.unsent.Announce(e.Group, e.ID)
	}
	c.published.Store(true)
	c.wakeAfterCommit(ctx, c.wakeRelay)
	return nil
}

// Propagator carries trace context from [Client.Publish] to the handlers of [Client.Subscribe].
//
// The default propagator copies the W3C headers "traceparent" and "tracestate" unchanged from an
// incoming HTTP request or message to the events that its handler publishes. For HTTP, the request
// must be served through package idempotency.
type Propagator interface {
	// Inject adds the trace context of ctx to headers, under lowercase names.
	Inject(ctx context.Context, headers map[string]string)

	// Extract returns a copy of ctx with the trace context in headers, which may be nil.
	Extract(ctx context.Context, headers map[string]string) context.Context
}

type w3cPropagator struct{}

func (w3cPropagator) Inject(ctx context.Context, headers map[string]string) {
	core.InjectTrace(ctx, headers)
}

func (w3cPropagator) Extract(ctx context.Context, headers map[string]string) context.Context {
	return core.WithTrace(ctx, headers[core.TraceParent], headers[core.TraceState])
}

// headersOf returns a copy of e's headers, plus the trace context of ctx if e has none of its own.
func (c *Client[Tx]) headersOf(ctx context.Context, e Event) map[string]string {
	headers := map[string]string{}
	if e.Trace == "" && e.Headers[core.TraceParent] == "" {
		c.injectTrace(ctx, headers)
	}
	maps.Copy(headers, e.Headers)
	return headers
}

func (c *Client[Tx]) outbox() outbox.Records { return outbox.In(c.db, c.config.Service) }

// warnIfUnsent logs a warning if events have waited in the outbox for a minute and this client
// publishes events but has nowhere to send them: neither a Config.Queue nor a subscription.
func (c *Client[Tx]) warnIfUnsent(ctx context.Context) error {
	hasDestination := c.config.Queue != nil || len(c.subscriptions()) > 0
	if hasDestination || !c.published.Load() {
		return nil
	}

	stats, err := c.outbox().Stats(ctx)
	if stats.Waiting > 0 && c.config.Clock.Now().Sub(stats.OldestAt) >= time.Minute {
		c.published.Store(false)
		c.config.Logger.Warn("events are waiting in the outbox with no destination; call Subscribe or set Config.Queue",
			"events", stats.Waiting)
	}
	return err
}

// OutboxConfig tunes the relay, which sends committed events to the broker.
type OutboxConfig struct {
	// Relays is the number of workers in this process that send outbox events. Defaults to 1.
	Relays int

	// PollInterval is how often an idle relay checks the outbox for events that other processes
	// have left unsent. A commit in this process wakes the relay immediately. Slow queries lengthen
	// the interval, up to 10 seconds. If Config.Queue is nil, all subscriptions share one poll
	// at twice this interval. Defaults to 1 second.
	PollInterval time.Duration

	// Lease is how long a relay reserves the events that it is sending. If it crashes, another
	// relay takes them over after this time. Defaults to 15 seconds.
	Lease time.Duration

	// MaxAttempts is the number of failed sends after which an event is dead-lettered, provided
	// that the broker has accepted other events since this one first failed, which rules out an
	// outage. Otherwise it is retried for at least 24 hours. Failures with a code such as
	// [retrytype.CodeUnavailable] or [retrytype.CodeRateLimited] are not counted. Defaults to 20.
	MaxAttempts int
}

func (c OutboxConfig) validate() error {
	return errors.Join(
		notNegative("Config.Outbox.Relays", c.Relays),
		notNegative("Config.Outbox.PollInterval", c.PollInterval),
		notNegative("Config.Outbox.Lease", c.Lease),
		notNegative("Config.Outbox.MaxAttempts", c.MaxAttempts),
	)
}

func (c OutboxConfig) pollInterval() time.Duration { return cmp.Or(c.PollInterval, time.Second) }

// addRelays adds the tasks that send events to Config.Queue or, without one, to the database's queue.
func (c *Client[Tx]) addRelays() {
	shared := outbox.Config{
		Lease:   cmp.Or(c.config.Outbox.Lease, 15*time.Second),
		Policy:  &poison.Policy{MaxAttempts: c.config.Outbox.MaxAttempts},
		Gate:    &scheduler.Gate{Scheduler: c.control.Scheduler, Kind: "outbox", Name: c.config.Service},
		Observe: c.observeEvent,
		Clock:   c.config.Clock,
		Rand:    c.config.Rand,
	}
	c.control.Scheduler.AddSource(c.outbox().Work(shared.Gate, c.wakeRelay))

	c.control.Scheduler.EachShard("relay", c.wakeRelay, func(shard *scheduler.Scheduler) {
		config, idle := shared, c.config.Outbox.pollInterval()
		config.Wake, config.Backlog = shard.Signal("outbox", c.config.Service), new(worker.Signal)
		if shard.Shard == "" { // a commit does not say which shard it was on
			config.Shortlist = &c.unsent
		}

		for range cmp.Or(c.config.Outbox.Relays, 1) {
			step := c.afterSubscribing(c.newRelay(shard, config).RunOnce)
			shard.AddTask(worker.Loop{Name: "relay", Step: shard.Batching(step), Idle: idle, Polls: true, Wake: config.Wake})

			// Only a backlog wakes the additional relays, which would otherwise compete for a few events.
			config.Wake = config.Backlog
			config.Shortlist = nil
			idle = 30 * c.config.Outbox.pollInterval()
		}
	})
}

func (c *Client[Tx]) newRelay(shard *scheduler.Scheduler, config outbox.Config) *outbox.Relay {
	if c.config.Queue == nil {
		return c.local.On(shard.Shard, shard.DB).Relay(config)
	}
	return outbox.NewRelay(outbox.In(shard.DB, c.config.Service), c.config.Queue.Send, config)
}

func (c *Client[Tx]) observeEvent(event string, e core.Event) {
	if event == outbox.ObservedDeadLettered {
		c.config.Logger.Error("event dead-lettered; fix the cause and redrive it", "id", e.ID, "type", e.Type)
	}
	c.observe("outbox", "", event, e.ID)
}
