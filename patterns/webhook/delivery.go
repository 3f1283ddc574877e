package webhook

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// delivery is an event that its endpoint has not acknowledged yet.
type delivery struct {
	id      string // the webhook-id header, which is the same on every attempt
	service string
	event   retryproof.Event // the event to send; its Group is the endpoint's name

	failedAt time.Time // when the first attempt failed
	scheduler.Item
}

var deliveries = &scheduler.Table[delivery]{
	Kind: "webhook",
	Table: store.NewTable("webhook_deliveries", func(d *delivery, c *store.Columns) {
		store.Text(c, "id", &d.id)
		c.Key()
		store.Text(c, "service", &d.service)
		store.Text(c, "endpoint", &d.event.Group)
		store.Text(c, "event_id", &d.event.ID)
		store.Text(c, "type", &d.event.Type)
		c.Bytes("body", &d.event.Body)
		c.Time("at", &d.event.At)
		store.Text(c, "trace", &d.event.Trace)

		c.Changes()
		c.Time("first_failed_at", &d.failedAt)
		d.Columns(c)
	}, scheduler.Index),
	Describe: func(d *delivery) (*scheduler.Item, scheduler.Work) {
		return &d.Item, scheduler.Work{Service: d.service, Queue: Subscription, Tenant: d.event.Group, Input: d.event.Body}
	},
}

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{deliveries.Schema} }

// attempt sends a leased delivery and records the result.
func (p *Publisher[Tx]) attempt(ctx context.Context, d *delivery) scheduler.Result {
	cause := p.post(ctx, d)
	now, result := p.queue.Clock.Now(), ObservedFailed
	failedAt, next := cmp.Or(d.failedAt, now), p.queue.Next(&d.Item, now, cause)
	switch {
	case cause == nil:
		result = ObservedDelivered
	case errors.Is(cause, errGone) || now.Sub(failedAt) >= p.config.GiveUpAfter:
		result = ObservedDeadLettered
	}

	stored, err := p.queue.Update(ctx, "finish", d, func(tx *store.Tx, d *delivery, now time.Time) {
		switch result {
		case ObservedDelivered:
			deliveries.Delete(tx, store.S(d.id))
		case ObservedDeadLettered:
			p.deadLetter(tx, d, cause.Error(), now)
		default:
			d.failedAt = failedAt
			d.Release(now, next, cause)
			deliveries.Save(tx, d, now)
		}
	})

	p.client.Observe(retryproof.Observation{Component: "webhook", Event: result, ID: d.event.ID})
	if result == ObservedDeadLettered && stored {
		p.queue.Logger.Error("webhook dead-lettered; fix the endpoint and redrive the event",
			"endpoint", d.event.Group, "event", d.event.ID, "error", cause)
	}
	return scheduler.Result{Succeeded: cause == nil, Cause: cause, Err: err}
}

func (p *Publisher[Tx]) deadLetter(tx *store.Tx, d *delivery, reason string, now time.Time) {
	e := d.event
	deliveries.Delete(tx, store.S(d.id))
	p.dead.Put(tx, inbox.DeadLetter{
		Key:            e.ID,
		Message:        queue.Message{ID: e.ID, Type: e.Type, Group: e.Group, Body: e.Body, Headers: map[string]string{core.TraceParent: e.Trace}},
		SentAt:         e.At,
		Attempts:       d.Tries,
		Reason:         clip.Text(reason, clip.Reason),
		DeadLetteredAt: now,
	})
}

// abandon dead-letters a delivery for an operator, who can then discard or redrive it.
func (p *Publisher[Tx]) abandon(ctx context.Context, d *delivery, actor, reason string) error {
	stored, err := p.queue.Update(ctx, "cancel", d, func(tx *store.Tx, d *delivery, now time.Time) {
		p.deadLetter(tx, d, "canceled by "+actor+": "+reason, now)
	})
	if err == nil && !stored {
		return scheduler.ErrRunning
	}
	return err
}

func (p *Publisher[Tx]) redrive(ctx context.Context, id string, body []byte) error {
	defer p.queue.Wake().Notify()

	now := p.queue.Clock.Now()
	return p.queue.DB.Update(ctx, store.Op{Name: "webhook.redrive", Now: now, Decide: func(tx *store.Tx) error {
		m := p.dead.Take(tx, id)
		if m == nil {
			return retrytype.Reject(retrytype.CodeNotFound, "dead letter not found", nil)
		}
		if body != nil {
			m.Body = body
		}
		return p.add(tx, retryproof.Event{ID: m.ID, Type: m.Type, Group: m.Group, Body: m.Body, At: m.SentAt, Trace: m.Headers[core.TraceParent]}, now)
	}})
}
