package webhook

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/outbox"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// delivery is an event that its endpoint has not acknowledged yet.
type delivery struct {
	id      string // the webhook-id header, which is the same on every attempt
	service string
	event   retryproof.Event // the event to send; its Group is the endpoint's name

	attempts int       // attempts started so far; identifies the latest attempt
	nextAt   time.Time // when the next attempt is due; during an attempt, the end of its lease
	reason   string    // the error of the last failed attempt
}

var deliveries = store.NewTable("webhook_deliveries", func(d *delivery, c *store.Columns) {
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
	store.Int(c, "attempts", &d.attempts)
	c.Time("next_attempt_at", &d.nextAt)
	store.Text(c, "reason", &d.reason)
}, store.Index{Name: "due", By: []string{"service", "endpoint", "next_attempt_at"}})

// Tables returns the schemas of the tables that this package needs.
func Tables() []*store.Schema { return []*store.Schema{deliveries.Schema} }

func newDelivery(m queue.Message, now time.Time) *delivery {
	event := retryproof.Event{ID: m.ID, Type: m.Type, Group: m.Group, Body: m.Body, Trace: m.Headers["traceparent"]}
	if installation, id, ok := retrytype.CutInstallation(m.ID); ok {
		event.ID, event.Group = id, strings.TrimPrefix(m.Group, string(installation)+":")
	}

	var err error
	if event.At, err = time.Parse(time.RFC3339Nano, m.Headers["ce-time"]); err != nil {
		event.At = now
	}

	return &delivery{
		// The ID is signed as part of a dot-separated string, so it must not contain a dot.
		id:      string(retrytype.Derive("msg", m.Source, m.Group, m.Type, m.ID)),
		service: m.Source,
		event:   event,
		nextAt:  now,
	}
}

// storeTimeout limits one scan for due deliveries and each write before and after an attempt. A
// delivery's lease lasts Config.Timeout plus storeTimeout, which leaves time to store the result.
const storeTimeout = 5 * time.Second

var retryBackoff = backoff.Doubling{Min: time.Second, Max: time.Hour}

// attempt leases a pending webhook delivery, sends it to its endpoint and records the result. The
// delivery must already count toward the concurrency limits; see scheduler.start.
func (p *publisher) attempt(ctx context.Context, found *delivery) {
	defer p.scheduler.finish(found)

	log := p.client.Logger.With("endpoint", found.event.Group)
	d, err := p.lease(ctx, found.id)
	if d != nil {
		failure := p.post(ctx, d)
		switch failures, before := p.scheduler.record(d, failure == nil, p.client.Clock.Now()); {
		case failures == 1:
			log.Warn("webhook failed; retrying", "id", d.id, "error", failure)
		case failures == 0 && before > 0:
			log.Info("webhook endpoint recovered", "after_failures", before)
		}

		err = p.finish(ctx, d, failure)
		p.scheduler.finish(found) // before waking the loop, so that it can start another attempt
		p.wake()
	}

	if err != nil {
		log.Warn("could not record a webhook delivery attempt; the event will be sent again", "id", found.id, "error", err)
	}
}

// lease reserves a delivery for one attempt and returns it. It returns nil if the delivery is gone
// or no longer due, because another process took it first.
func (p *publisher) lease(ctx context.Context, id string) (*delivery, error) {
	ctx, cancel := p.client.Clock.WithTimeout(ctx, storeTimeout)
	defer cancel()

	now := p.client.Clock.Now()
	return store.UpdateResult(ctx, store.Named(p.db, "webhook.lease"), now, func(tx *store.Tx) (leased *delivery, _ error) {
		if d := deliveries.Get(tx, store.S(id)); d != nil && !d.nextAt.After(now) {
			d.attempts, d.nextAt = d.attempts+1, now.Add(p.config.Timeout+storeTimeout)
			deliveries.Put(tx, d)
			leased = d
		}
		return leased, nil
	}, deliveries.At(store.S(id)))
}

// finish records the result of an attempt, even if ctx is canceled.
func (p *publisher) finish(ctx context.Context, d *delivery, failure error) error {
	ctx, cancel := p.client.Clock.WithTimeout(context.WithoutCancel(ctx), storeTimeout)
	defer cancel()

	now, result := p.client.Clock.Now(), ObservedDelivered
	if failure != nil {
		delay := retryBackoff.Drawn(d.attempts, p.client.Rand)
		result = ObservedFailed
		status, _ := errors.AsType[statusError](failure)
		if status.gone() || d.attempts >= p.config.MaxAttempts {
			result = ObservedDeadLettered
		}

		d.nextAt = now.Add(max(delay, status.retryAfter))
		d.reason = clip.Text(failure.Error(), clip.Reason)
	}

	err := p.db.Update(ctx, store.Op{Name: "webhook.finish", Now: now, Decide: func(tx *store.Tx) error {
		d.write(tx, result, now)
		return nil
	}})

	p.observer.Observe(retryproof.Observation{Component: "webhook", Event: result, ID: d.event.ID})
	if result == ObservedDeadLettered && err == nil {
		p.client.Logger.Error("webhook dead-lettered; fix the endpoint and redrive the event",
			"endpoint", d.event.Group, "event", d.event.ID, "error", failure)
	}
	return err
}

// write stores the result of an attempt: it deletes a delivered event, and reschedules or
// dead-letters a failed one. A failure is discarded if a later attempt has begun.
func (d *delivery) write(tx *store.Tx, result string, now time.Time) {
	if result == ObservedDelivered {
		deliveries.Drop(tx, store.S(d.id))
		return
	}

	switch current := deliveries.Get(tx, store.S(d.id)); {
	case current == nil || current.attempts != d.attempts:
	case result == ObservedFailed:
		deliveries.Put(tx, d)
	default:
		deliveries.Delete(tx, store.S(d.id))
		outbox.AddDeadLetter(tx, d.service, core.Event(d.event), d.attempts, d.reason, now)
	}
}
