// Package webhook delivers events to HTTP endpoints if a transaction commits, signed as in the
// Standard Webhooks specification (standardwebhooks.com).
//
// The endpoint receives a POST with the headers webhook-id, webhook-timestamp and webhook-signature,
// and this body:
//
//	{"type": Event.Type, "timestamp": Event.At, "data": Event.Body}
//
// Guarantees:
//   - An event is delivered at least once, or becomes a dead letter under the name [Subscription],
//     from where it can be redriven. Every copy has the same webhook-id.
//   - A slow or failing endpoint does not delay the others, as long as fewer than 512 are slow at once.
//   - Events are not ordered, so one that an endpoint rejects does not block the rest.
//
// Crash points: if a process dies during a request, any replica sends the event again after about
// 15 seconds.
package webhook

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/internal/httppool"
	"github.com/retryproof/retryproof/internal/inbox"
	"github.com/retryproof/retryproof/internal/scheduler"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Subscription is the name under which retryproof.Client.DeadLetters and package admin list dead
// webhooks. Do not give it to a subscription of your own.
const Subscription = "webhooks"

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

	// GiveUpAfter is how long after its first failure an event is retried before it is dead-lettered.
	// The delay between attempts doubles from 1 second to 1 hour, with jitter. A Retry-After header
	// extends it, up to 1 hour, and pauses the endpoint for up to a minute. Status 410 dead-letters an
	// event immediately. Defaults to 72 hours.
	GiveUpAfter time.Duration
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

// Publisher stores webhooks in transactions of type Tx, and delivers them. It is safe for concurrent
// use, and any number of processes may share a database.
type Publisher[Tx any] struct {
	client *retryproof.Client[Tx]
	config Config
	queue  *scheduler.Queue[delivery]
	dead   inbox.Records
}

// maxRequests limits the concurrent requests of a process.
const maxRequests = 1024

// New adds the delivery of webhooks to the client's background work, as the task "webhooks". Call it
// once per client. The database must have [Tables]. New performs no I/O.
func New[Tx any](client *retryproof.Client[Tx], config Config) (*Publisher[Tx], error) {
	if err := config.validate(); err != nil {
		return nil, err
	}
	control := client.Control()
	if control.Redriver(Subscription) != nil || control.Subscribed(Subscription) {
		return nil, errors.New(`webhook: the client already has webhooks, or a subscription named "webhooks"`)
	}

	p := &Publisher[Tx]{client: client, config: config.withDefaults()}
	p.dead = inbox.Records{DB: control.DB, Service: control.Name, Subscription: Subscription}
	p.queue = &scheduler.Queue[delivery]{
		Scheduler:   control.Scheduler,
		Table:       deliveries,
		Name:        Subscription,
		Timeout:     p.config.Timeout,
		Backoff:     backoff.Doubling{Min: time.Second, Max: time.Hour},
		Concurrency: maxRequests,
		Run:         p.attempt,
		Abandon:     p.abandon,
	}
	p.queue.Add("webhooks", 2*time.Second)
	control.SetRedriver(Subscription, p.redrive)
	return p, nil
}

func (c Config) validate() error {
	var errs []error
	if c.Endpoint == nil {
		errs = append(errs, errors.New("webhook: Config.Endpoint is required"))
	}
	if c.Timeout < 0 || c.Concurrency < 0 || c.GiveUpAfter < 0 {
		errs = append(errs, errors.New("webhook: Config.Timeout, Concurrency and GiveUpAfter must not be negative"))
	}
	return errors.Join(errs...)
}

func (c Config) withDefaults() Config {
	c.Timeout = cmp.Or(c.Timeout, 15*time.Second)
	c.Concurrency = cmp.Or(c.Concurrency, 8)
	c.GiveUpAfter = cmp.Or(c.GiveUpAfter, 72*time.Hour)
	if c.Transport == nil {
		c.Transport = httppool.DropIdleOnTimeout(publicTransport(c.Concurrency))
	}
	return c
}

// Publish stores an event in tx, and retryproof.Client.Run delivers it if tx commits. The event's Group
// names its endpoint and is required, its Body must be JSON, and its Headers are not sent. While an
// event waits, publishing its ID, Type and Group again has no effect.
func (p *Publisher[Tx]) Publish(ctx context.Context, tx Tx, e retryproof.Event) error {
	now, trace := p.queue.Clock.Now(), map[string]string{}
	p.client.Control().InjectTrace(ctx, trace)
	e.Trace, e.At = cmp.Or(e.Trace, e.Headers[core.TraceParent], trace[core.TraceParent]), cmp.Or(e.At, now)
	if e.ID == "" {
		e.ID = core.NextChildID(ctx, "webhook "+e.Type+" "+e.Group)
	}
	if e.ID == "" {
		e.ID = entropy.Token(p.queue.Rand)
	}

	ctx, cancel := p.queue.Clock.WithTimeout(ctx, p.client.Config().Timeout)
	defer cancel()
	defer p.client.Control().WakeAfterCommit(ctx, p.queue.Wake())

	add := func(tx *store.Tx) error { return p.add(tx, e, now) }
	return p.client.DB().Within(tx).Update(ctx, store.Op{Name: "webhook.publish", Now: now, Decide: add})
}

func (p *Publisher[Tx]) add(tx *store.Tx, e retryproof.Event, now time.Time) error {
	if e.Group == "" || !json.Valid(e.Body) {
		return store.Invalid("webhook: Event.Group must name an endpoint, and Event.Body must be JSON")
	}
	if err := core.Event(e).Check(); err != nil {
		return err
	}

	// The ID is signed as part of a dot-separated string, so it must not contain a dot.
	id := retrytype.Derive("msg", string(p.queue.DB.ID()), p.queue.Service, e.Group, e.Type, e.ID)
	if deliveries.GetFresh(tx, store.S(id)) == nil {
		deliveries.Save(tx, &delivery{id: string(id), service: p.queue.Service, event: e}, now)
	}
	return nil
}

// CountDeadLetters returns the number of a service's dead webhooks. They are part of
// retryproof.Stats.InboxDeadLetters.
func CountDeadLetters(ctx context.Context, db store.DB, service string) (int64, error) {
	return inbox.CountDeadLetters(ctx, db, service, store.S(Subscription))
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
