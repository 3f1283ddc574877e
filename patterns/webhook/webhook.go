// Package webhook delivers the events of a transactional outbox to HTTP endpoints, signed as in the
// Standard Webhooks specification (standardwebhooks.com).
//
// Publish events with the client that [New] returns. An event's Group field names its endpoint,
// and its Body must be JSON. The endpoint receives a POST with the headers webhook-id,
// webhook-timestamp and webhook-signature, and this body:
//
//	{"type": Event.Type, "timestamp": Event.At, "data": Event.Body}
//
// Guarantees:
//   - An event is delivered at least once, or becomes a dead letter of that client's outbox, from
//     where it can be redriven. Every copy has the same webhook-id.
//   - A slow or failing endpoint does not delay the others, as long as fewer than 768 are slow at
//     once. The outbox relay only moves events to a table, and never waits for an endpoint.
//   - Events are not ordered, so one that an endpoint rejects does not block the rest.
//
// Crash points: if a process dies during a request, any replica sends the event again after
// Config.Timeout and 5 more seconds.
package webhook

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/httppool"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Config configures the delivery of webhooks.
type Config struct {
	// Endpoint returns the URL and signing secrets of the endpoint with the given name, which comes
	// from the Group field of the event being sent. It is called for every attempt, so a new URL or
	// secret also applies to waiting events. An error fails the attempt. Required.
	Endpoint func(ctx context.Context, name string) (Endpoint, error)

	// Transport sends the requests. The default connects only to public IP addresses and ignores
	// proxy settings, so that a customer's URL cannot reach your internal network. For URLs that you
	// trust, use http.DefaultTransport. Redirects are never followed.
	Transport http.RoundTripper

	// Timeout limits one attempt. Defaults to 15 seconds.
	Timeout time.Duration

	// Concurrency limits the requests from one process to one endpoint. After five consecutive
	// failures, an endpoint gets at most one request per second until one succeeds. Defaults to 8.
	Concurrency int

	// MaxAttempts is the number of attempts after which an event is dead-lettered. The delay between
	// them doubles from 1 second to 1 hour, with jitter; a Retry-After header can extend it, up to
	// 1 hour. Defaults to 100, or about three days. Status 410 dead-letters an event immediately.
	MaxAttempts int
}

// The results of a delivery attempt, as reported to the observers of the client passed to [New].
// The Component of each retryproof.Observation is "webhook", and its ID is the event's.
const (
	// ObservedDelivered reports an attempt for which the endpoint returned a 2xx status.
	ObservedDelivered = "delivered"
	// ObservedFailed reports a failed attempt whose event will be sent again.
	ObservedFailed = "failed"
	// ObservedDeadLettered reports a failed attempt whose event is now a dead letter.
	ObservedDeadLettered = "dead_lettered"
)

// publisher is the queue of the webhooks' outbox. It is safe for concurrent use, and any number of
// processes may share a database.
type publisher struct {
	db        store.DB
	client    retryproof.Config // of the webhooks' own client
	observer  retryproof.Observer
	wake      func() // ends the pause of deliverTask
	config    Config
	scheduler scheduler
}

const deliverTask = "webhooks:deliver"

// New returns a second client on the same database, whose published events are delivered as
// webhooks. It has its own outbox and dead letters, under the service name "<Service>-webhooks", so
// an outage of the broker does not delay webhooks. One transaction can publish to both clients.
//
// The Run method of client does the background work of both, in tasks whose names start with
// "webhooks:". The database must have [Tables]. New performs no I/O.
func New[Tx any](client *retryproof.Client[Tx], config Config) (*retryproof.Client[Tx], error) {
	if err := config.validate(); err != nil {
		return nil, err
	}

	p := &publisher{
		db:       client.DB(),
		client:   client.Config(),
		observer: client,
		wake:     func() { client.Wake(deliverTask) },
		config:   config.withDefaults(),
	}
	p.scheduler.concurrency = p.config.Concurrency

	p.client.Service += "-webhooks"
	p.client.Queue = p
	p.client.Outbox.Relays = 1
	p.client.Observer = nil // its outbox events would be mistaken for those of client
	webhooks, err := retryproof.New(client.DB(), p.client)
	if err != nil {
		return nil, err
	}

	for _, task := range webhooks.Tasks() {
		task.Name = "webhooks:" + task.Name
		if err := client.AddTask(task); err != nil {
			return nil, err
		}
	}
	return webhooks, client.AddTask(retryproof.Task{Name: deliverTask, RunOnce: p.deliver})
}

func (c Config) validate() error {
	var errs []error
	if c.Endpoint == nil {
		errs = append(errs, errors.New("webhook: Config.Endpoint is required"))
	}
	if c.Timeout < 0 || c.Concurrency < 0 || c.MaxAttempts < 0 {
		errs = append(errs, errors.New("webhook: Config.Timeout, Concurrency and MaxAttempts must not be negative"))
	}
	return errors.Join(errs...)
}

func (c Config) withDefaults() Config {
	c.Timeout = cmp.Or(c.Timeout, 15*time.Second)
	c.Concurrency = cmp.Or(c.Concurrency, 8)
	c.MaxAttempts = cmp.Or(c.MaxAttempts, 100)
	if c.Transport == nil {
		c.Transport = httppool.DropIdleOnTimeout(publicTransport(c.Concurrency))
	}
	return c
}

// sendBatch is the number of events that Send stores per transaction.
const sendBatch = 32

// Send stores the outbox's events for delivery. An event whose body is not JSON is rejected with
// CodePermanent.
func (p *publisher) Send(ctx context.Context, messages ...queue.Message) error {
	defer p.wake()

	results := make(queue.SendErrors, len(messages))
	for start := 0; start < len(messages); start += sendBatch {
		end := min(start+sendBatch, len(messages))
		p.store(ctx, messages[start:end], results[start:end])
	}
	return results.Err()
}

// store inserts a pending delivery for each valid message, and sets results[i] to the error for
// messages[i], or nil.
func (p *publisher) store(ctx context.Context, messages []queue.Message, results []error) {
	now := p.client.Clock.Now()
	var rows []*delivery
	for i, m := range messages {
		if !json.Valid(m.Body) {
			results[i] = retrytype.Reject(retrytype.CodePermanent, "webhook: Event.Body must be JSON", nil)
			continue
		}
		rows = append(rows, newDelivery(m, now))
	}

	err := p.db.Update(ctx, store.Op{Name: "webhook.store", Now: now, Decide: func(tx *store.Tx) error {
		for _, row := range rows {
			if deliveries.GetFresh(tx, store.S(row.id)) == nil {
				deliveries.Put(tx, row)
			}
		}
		return nil
	}})
	if half := len(messages) / 2; half > 0 && retrytype.CodeOf(err) == retrytype.CodeTooLarge {
		p.store(ctx, messages[:half], results[:half])
		p.store(ctx, messages[half:], results[half:])
		return
	}

	for i := range results {
		results[i] = cmp.Or(results[i], err)
	}
}

// deliver attempts a batch of due events: in the background during Client.Run, and otherwise one
// after another. It returns the number of attempts that have finished.
func (p *publisher) deliver(ctx context.Context) (int, error) {
	due, err := p.findDue(ctx)
	for _, d := range due {
		worker.Go(ctx, func(ctx context.Context) { p.attempt(ctx, d) })
	}
	if worker.Running(ctx) {
		return 0, err // each attempt wakes the task when it finishes
	}
	return len(due), err
}

// Backlog returns the number of the database's events that wait for delivery, and the Event.At of
// the oldest one, which is zero if there is none.
func Backlog(ctx context.Context, db store.DB) (events int64, oldest time.Time, err error) {
	events, at, err := deliveries.Count(ctx, db, "at")
	if at.Kind != store.Null {
		oldest = time.UnixMicro(at.Int).UTC()
	}
	return events, oldest, err
}
