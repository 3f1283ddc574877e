// Package webhook delivers the events of a transactional outbox to HTTP endpoints, signed as in the
// Standard Webhooks specification (standardwebhooks.com).
//
// Use a [Publisher] as the Queue of a retryproof.Client. An event's Group field names its endpoint,
// and its Body must be JSON. The endpoint receives a POST with the headers webhook-id,
// webhook-timestamp and webhook-signature, and this body:
//
//	{"type": Event.Type, "timestamp": Event.At, "data": Event.Body}
//
// Guarantees:
//   - An event is delivered at least once, or becomes a dead letter of the client's outbox, from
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
	"log/slog"
	"math/rand/v2"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/httppool"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/store"
)

// Config configures a [Publisher].
type Config struct {
	// Service must equal Config.Service of the retryproof.Client that publishes the events.
	// Required.
	Service string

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

	// Observe receives one of the Observed constants for every attempt. It is called concurrently
	// and must not block. Optional.
	Observe func(result, endpoint string)

	// Logger receives a line when an endpoint starts failing or recovers, and for each dead letter.
	// Defaults to slog.Default().
	Logger *slog.Logger

	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock

	// Rand is the source of retry jitter. Defaults to crypto/rand.
	Rand rand.Source
}

// The results of a delivery attempt, as reported to Config.Observe.
const (
	// ObservedDelivered reports an attempt for which the endpoint returned a 2xx status.
	ObservedDelivered = "delivered"
	// ObservedFailed reports a failed attempt whose event will be sent again.
	ObservedFailed = "failed"
	// ObservedDeadLettered reports a failed attempt whose event is now a dead letter.
	ObservedDeadLettered = "dead_lettered"
)

// Publisher delivers outbox events as signed webhooks. It implements retryproof.Sender. It is safe
// for concurrent use, and any number of processes may share a database.
type Publisher struct {
	db        store.DB
	config    Config
	wake      worker.Signal
	scheduler scheduler
}

// New returns a Publisher. db must be the database of the retryproof.Client that publishes the
// events, and must contain [Tables]. New performs no I/O.
func New(db store.DB, config Config) (*Publisher, error) {
	var errs []error
	if db == nil || config.Service == "" || config.Endpoint == nil {
		errs = append(errs, errors.New("webhook: db, Config.Service and Config.Endpoint are required"))
	}
	if config.Timeout < 0 || config.Concurrency < 0 || config.MaxAttempts < 0 {
		errs = append(errs, errors.New("webhook: Config.Timeout, Concurrency and MaxAttempts must not be negative"))
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}

	config.Timeout = cmp.Or(config.Timeout, 15*time.Second)
	config.Concurrency = cmp.Or(config.Concurrency, 8)
	config.MaxAttempts = cmp.Or(config.MaxAttempts, 100)
	config.Logger = cmp.Or(config.Logger, slog.Default())
	config.Clock = cmp.Or(config.Clock, clock.System())
	config.Rand = cmp.Or[rand.Source](config.Rand, entropy.System())
	if config.Transport == nil {
		config.Transport = httppool.DropIdleOnTimeout(publicTransport(config.Concurrency))
	}
	if config.Observe == nil {
		config.Observe = func(string, string) {}
	}

	p := &Publisher{db: db, config: config}
	p.scheduler.concurrency = config.Concurrency
	return p, nil
}

// sendBatch is the number of events that Send stores per transaction.
const sendBatch = 32

// Send stores events for delivery by [Publisher.Run]. It is called by the background task that
// relays a retryproof.Client's outbox. An event whose body is not JSON is rejected with
// CodePermanent.
func (p *Publisher) Send(ctx context.Context, messages ...queue.Message) error {
	defer p.wake.Notify()

	results := make(queue.SendErrors, len(messages))
	for start := 0; start < len(messages); start += sendBatch {
		end := min(start+sendBatch, len(messages))
		p.store(ctx, messages[start:end], results[start:end])
	}
	return results.Err()
}

// store inserts a pending delivery for each valid message, and sets results[i] to the error for
// messages[i], or nil.
func (p *Publisher) store(ctx context.Context, messages []queue.Message, results []error) {
	now := p.config.Clock.Now()
	var rows []*delivery
	for i, m := range messages {
		if results[i] = p.check(m); results[i] == nil {
			rows = append(rows, newDelivery(m, now))
		}
	}

	err := p.db.Update(ctx, store.Op{Name: "webhook.store", Now: now, Decide: func(tx *store.Tx) error {
		for _, row := range rows {
			if deliveries.GetFresh(tx, store.S(row.id)) == nil {
				deliveries.Put(tx, row)
			}
		}
		return nil
	}})
	if half := len(messages) / 2; half > 0 && retryproof.CodeOf(err) == retryproof.CodeTooLarge {
		p.store(ctx, messages[:half], results[:half])
		p.store(ctx, messages[half:], results[half:])
		return
	}

	for i := range results {
		results[i] = cmp.Or(results[i], err)
	}
}

func (p *Publisher) check(m queue.Message) error {
	switch {
	case m.Source != p.config.Service:
		return retryproof.Reject(retryproof.CodeUnavailable,
			"webhook: Config.Service must match the service that published the event, which is "+m.Source, nil)
	case !json.Valid(m.Body):
		return retryproof.Reject(retryproof.CodePermanent, "webhook: Event.Body must be JSON", nil)
	}
	return nil
}

// Run delivers events until ctx is canceled. Requests in progress then get 10 seconds to finish.
// Call it in every replica, next to retryproof.Client.Run.
func (p *Publisher) Run(ctx context.Context) {
	config := worker.Config{Logger: p.config.Logger, Clock: p.config.Clock, Rand: p.config.Rand}
	worker.Run(ctx, config, worker.Loop{
		Name: "webhooks",
		Idle: time.Second,
		Wake: &p.wake,
		Step: func(ctx context.Context) (int, error) {
			_, err := p.RunOnce(ctx)
			return 0, err // a finished attempt wakes the loop
		},
	})
}

// RunOnce attempts a batch of due events, one after another, and returns their number. It is for
// tests and programs that cannot call [Publisher.Run].
func (p *Publisher) RunOnce(ctx context.Context) (int, error) {
	due, err := p.findDue(ctx)
	for _, d := range due {
		worker.Go(ctx, func(ctx context.Context) { p.attempt(ctx, d) })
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
