package retryproof

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
)

// Sender is the part of a broker that the outbox needs. Every [queue.Queue] is one; implement it to
// publish through an existing producer.
type Sender interface {
	// Send returns nil only after the broker has durably stored m. After an error, m is sent again
	// with the same ID. Reject(CodePermanent, ...) dead-letters it instead.
	Send(ctx context.Context, messages ...queue.Message) error
}

// Event is a message for the transactional outbox. All fields are optional:
//
//	ID    string    // subscribers deduplicate by it; defaults to a random ID
//	Type  string    // what happened, such as "order.placed"
//	Group string    // events of one group are delivered in order; defaults to no ordering
//	Body  []byte    // delivered byte for byte
//	At    time.Time // when it happened; defaults to now
//	Trace string    // W3C traceparent
//
// The strings are UTF-8 of at most [MaxIDBytes].
type Event = core.Event

// Publish adds events to the outbox in tx. If tx commits, [Client.Run] delivers them at least once.
// If it rolls back, they are never sent. tx may be any transaction on the client's database.
func (c *Client[Tx]) Publish(ctx context.Context, tx Tx, events ...Event) error {
	complete := make([]Event, len(events))
	for i, e := range events {
		if e.ID == "" {
			e.ID = entropy.Token(c.config.Rand)
		}
		if e.At.IsZero() {
			e.At = c.config.Clock.Now()
		}
		e.Group = cmp.Or(e.Group, e.ID)
		complete[i] = e
	}

	c.published.Store(true)
	return outbox.In(c.db.Within(tx)).Publish(ctx, complete...)
}

// warnIfUnsent logs if this client publishes without a queue and no other process relays the events.
func (c *Client[Tx]) warnIfUnsent(ctx context.Context) error {
	if c.config.Queue != nil || !c.published.Load() {
		return nil
	}

	stats, err := outbox.In(c.db).Stats(ctx)
	if stats.Waiting > 0 && c.config.Clock.Now().Sub(stats.OldestAt) >= time.Minute {
		c.published.Store(false)
		c.config.Logger.Warn("events are waiting in the outbox; set Config.Queue to send them", "events", stats.Waiting)
	}
	return err
}

// OutboxConfig tunes the relay, which sends committed events to the broker.
type OutboxConfig struct {
	// Relays is the number of relays in this process. Defaults to 1.
	Relays int

	// PollInterval is a relay's pause when the outbox is empty. Defaults to 100 milliseconds.
	PollInterval time.Duration

	// Lease is how long the events of a crashed relay wait for another one. Defaults to 15 seconds.
	Lease time.Duration

	// MaxAttempts is the number of failed sends after which an event is dead-lettered, provided that
	// the broker accepts other events. Defaults to 20.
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

func (c *Client[Tx]) addRelays() error {
	if c.config.Queue == nil {
		return nil
	}

	config := c.config.Outbox
	lease := cmp.Or(config.Lease, 15*time.Second)
	for range cmp.Or(config.Relays, 1) {
		relay, err := outbox.NewRelay(outbox.In(c.db), c.config.Queue, outbox.Config{
			Lease:       lease,
			SendTimeout: min(5*time.Second, lease/3),
			MaxAttempts: config.MaxAttempts,
			Clock:       c.config.Clock,
			Rand:        c.config.Rand,
			Observe:     c.observeEvent,
		})
		if err != nil {
			return err
		}
		c.tasks.Add(worker.Loop{Name: "relay", Idle: cmp.Or(config.PollInterval, 100*time.Millisecond), Step: relay.RunOnce})
	}
	return nil
}

func (c *Client[Tx]) observeEvent(event string, e Event) {
	if event == outbox.ObservedDeadLettered {
		c.config.Logger.Error("event dead-lettered; fix the cause and redrive it", "id", e.ID, "type", e.Type)
	}
	c.observe("outbox", "", event, e.ID)
}
