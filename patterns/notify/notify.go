// Package notify sends notifications reliably. A notification is stored in the same transaction as
// the change that it announces, sent after the commit, and then marked as sent. Call [Notifier.Submit]
// after each commit. retryproof.Client.Run does the sending, and retries what failed or was
// interrupted by a crash.
//
// The client's observers receive the Component "notify", the channel as Name and the event's ID.
// The Event is "sent", "failed", "rejected" (once per notification), or "skipped" if the
// notification is finished, not yet due, or deferred because sends to its recipient keep failing.
//
// Guarantees:
//   - A SENT or REJECTED notification is never sent again.
//   - A PENDING notification is retried until the provider accepts it, rejects it permanently, or
//     has failed for Config.GiveUpAfter.
//   - A failed attempt does not block the queue: it is recorded and Finish returns nil.
//   - A recipient whose sends fail or hang uses a bounded share of the concurrency.
//
// Limitations: delivery is unordered and at least once. A crash before the result is stored, or
// Finish racing with RunOnce, sends a duplicate. It has the same Record.ReplaceID and so replaces
// the first copy on screen.
//
// Crash points:
//   - Before the result is stored: PENDING; RunOnce or the redelivered event sends it, possibly again.
//   - After a failure is stored: PENDING with NextAt; RunOnce retries it.
//   - After RunOnce claims it: retried when the lease expires (1 min, or 20 s during Client.Run).
//   - After success is stored: SENT.
package notify

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/worker"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Sender submits notifications to a provider.
type Sender interface {
	// Send returns nil if the provider accepted the notification. An error with the outcome NotDone
	// and CodePermanent or CodeInvalid stops retries, as does [ErrNoRetry]. Use those codes only
	// for problems with this notification or recipient, never for outages or account problems.
	Send(ctx context.Context, n push.Notification) error
}

// ErrNoRetry can be wrapped by a [Sender] to stop retries although the outcome is unknown.
var ErrNoRetry = errors.New("the notification is not retried, to avoid a duplicate")

// Config configures a [Notifier]. The zero value is valid.
type Config struct {
	// Overdue is the age at which RunOnce picks up a notification that was never attempted. It
	// should exceed the message queue's redelivery delay, so that RunOnce does not race with a
	// consumer that calls Finish. Defaults to 5 min. During retryproof.Client.Run, a fixed 20 s
	// applies instead.
	Overdue time.Duration

	// Concurrency limits the sends in progress during retryproof.Client.Run. One recipient may
	// use an eighth of it. Defaults to 256.
	Concurrency int

	// GiveUpAfter limits how long a failing notification is retried. The time is not measured but
	// computed as the sum of the shortest possible delays between the attempts so far. Downtime
	// therefore does not count, and retries can last up to twice as long. Defaults to 24 h.
	GiveUpAfter time.Duration

	// Outdated is called before each attempt. If it returns true, the notification becomes
	// REJECTED without being sent. Optional.
	Outdated func(ctx context.Context, rec Record) bool
}

// Limits of RunOnce: the notifications claimed at a time, the timeout of one send, and how long the
// claim lasts. batch × sendTimeout must be less than lease, so that a lease outlasts its batch.
// During Client.Run, loadBatch and ownedFor replace batch and lease.
const (
	batch       = 10
	sendTimeout = 5 * time.Second
	lease       = time.Minute
)

// retryBackoff is the delay between attempts for one notification.
var retryBackoff = backoff.Doubling{Min: 2 * time.Second, Max: 5 * time.Minute}

// maxRetryAfter is the longest retry delay that a provider can request with Retry-After.
const maxRetryAfter = time.Hour

// breakerThreshold is the number of consecutive failures that opens a recipient's circuit breaker.
// While it is open, [Notifier.Finish] leaves the recipient's notifications for later, and
// background sends go to the recipient one at a time.
const breakerThreshold = 3

// breakerBackoff is how long a recipient's circuit breaker stays open after consecutive failed
// sends.
var breakerBackoff = backoff.Doubling{Min: time.Second, Max: time.Minute}

// Notifier sends the notifications of one channel. It is safe for concurrent use.
type Notifier struct {
	records  Records
	client   retryproof.Config
	observer retryproof.Observer
	sender   Sender
	channel  string
	config   Config

	dispatcher atomic.Pointer[dispatcher] // sends in the background; nil outside Client.Run

	mu       sync.Mutex
	breakers map[string]breaker // circuit breakers, by recipient
}

type breaker struct {
	failures  int // consecutive failed sends to the recipient
	openUntil time.Time
}

// maxBreakers caps the number of per-recipient circuit breakers, to limit memory during an outage
// in which every recipient fails.
const maxBreakers = 10_000

// New returns a notifier for a channel, for example "orders.email". A channel belongs to the first
// service that runs it; in another service on that database, the notifier's tasks fail. The payment
// service uses "push".
//
// New adds [Notifier.RunOnce] to the client's background work as the task "notify:<channel>", and
// the deletion of expired rows, including those of a delivery.Sender, as "expire:<channel>". The
// client's database must have [Tables].
func New[Tx any](client *retryproof.Client[Tx], channel string, sender Sender, config Config) (*Notifier, error) {
	if channel == "" || sender == nil {
		return nil, errors.New("notify: New requires a channel and a Sender")
	}
	if config.Overdue <= 0 {
		config.Overdue = 5 * time.Minute
	}
	if config.Concurrency <= 0 {
		config.Concurrency = 256
	}
	if config.GiveUpAfter <= 0 {
		config.GiveUpAfter = 24 * time.Hour
	}
	if config.Outdated == nil {
		config.Outdated = func(context.Context, Record) bool { return false }
	}

	n := &Notifier{
		records:  In(client.DB()),
		client:   client.Config(),
		observer: client,
		sender:   sender,
		channel:  channel,
		config:   config,
		breakers: map[string]breaker{},
	}
	return n, errors.Join(
		client.AddTask(retryproof.Task{Name: "notify:" + channel, RunOnce: n.RunOnce, Interval: 2 * time.Second}),
		client.AddTask(retryproof.Task{Name: "expire:" + channel, RunOnce: n.prune, Interval: time.Minute}),
	)
}

// ownChannel returns an error if the channel belongs to another service, whose notifications this
// one would send through the wrong provider.
func (n *Notifier) ownChannel(ctx context.Context) error {
	owner, err := store.Identify(ctx, n.records.db, "notify channel "+n.channel, n.client.Service)
	if err == nil && owner != n.client.Service {
		err = store.Invalid(fmt.Sprintf("notify: channel %q belongs to the service %q; use another name", n.channel, owner))
	}
	return err
}

func (n *Notifier) prune(ctx context.Context) (int, error) {
	tables := Tables()
	if sender, ok := n.sender.(interface{ Tables() []*store.Schema }); ok {
		tables = append(tables, sender.Tables()...)
	}
	pruned, err := store.Prune(ctx, n.records.db, n.client.Clock.Now(), tables, nil)
	return pruned, errors.Join(err, n.ownChannel(ctx))
}

// Finish sends the pending notification of an event, if there is one. It returns nil when the event
// can be acknowledged: the notification is SENT or REJECTED, or RunOnce will send it later because
// an attempt failed or recent sends to the recipient did. An error means that the store failed;
// call Finish again. k.Channel is set to the notifier's channel.
func (n *Notifier) Finish(ctx context.Context, k Key) error {
	k.Channel = n.channel
	notification, err := n.records.Get(ctx, k)
	if err != nil || notification == nil {
		return err
	}

	scheduled := !notification.NextAt.IsZero() // RunOnce handles retries
	if notification.State != Pending || scheduled || n.circuitOpen(notification.To) {
		n.observe("skipped", notification.Key)
		return nil
	}

	_, cause, err := n.attempt(ctx, *notification)
	if err != nil {
		return errors.Join(err, cause)
	}
	return nil
}

// RunOnce sends one batch of notifications that are due for a retry or were not attempted within
// Config.Overdue. It returns how many reached a final state, and the errors of the other attempts.
// Several processes may call it concurrently; each batch is leased for one minute.
//
// During retryproof.Client.Run, it queues the batch and returns its size and the latest send error.
func (n *Notifier) RunOnce(ctx context.Context) (int, error) {
	if worker.Running(ctx) && n.dispatcher.Load() == nil {
		if err := n.ownChannel(ctx); err != nil {
			return 0, err
		}
		worker.Defer(ctx, n.start())
	}
	if d := n.dispatcher.Load(); d != nil {
		return d.claim(ctx)
	}

	due, until, err := n.claim(ctx, n.config.Overdue, lease, batch)
	if err != nil {
		return 0, err
	}

	done := 0
	var errs []error
	for _, notification := range due {
		if ctx.Err() != nil || clock.Stale(until, n.client.Clock.Now().Add(sendTimeout), 0) {
			break // the rest become due again when the lease expires
		}
		finished, cause, err := n.attempt(ctx, notification)
		if finished {
			done++
			continue
		}
		errs = append(errs, fmt.Errorf("notify: event %s: %w",
			notification.EventID, errors.Join(cause, err)))
	}
	return done, errors.Join(errs...)
}

// claim leases up to limit due notifications and returns them with the end of the lease.
func (n *Notifier) claim(ctx context.Context, overdue, lease time.Duration, limit int) ([]Record, time.Time, error) {
	now := n.client.Clock.Now()
	until := now.Add(lease)

	ctx, cancel := n.client.Clock.WithTimeout(ctx, lease/2)
	defer cancel()
	due, err := n.records.claim(ctx, claimParams{
		Channel:   n.channel,
		Now:       now,
		OverdueAt: now.Add(-overdue),
		Until:     until,
		Limit:     limit,
	})
	return due, until, err
}

// attempt sends a notification once and records the outcome. It returns whether the notification
// reached a final state, the provider's error (cause) and the store's error (err).
func (n *Notifier) attempt(ctx context.Context, rec Record) (finished bool, cause, err error) {
	replaceID := rec.ReplaceID
	if replaceID != "" { // an empty ID replaces nothing
		replaceID = rec.Installation.Name(replaceID)
	}
	if cause = errOutdated; !n.config.Outdated(ctx, rec) {
		timed, cancel := n.client.Clock.WithTimeout(ctx, sendTimeout) // leaves time to store the result
		cause = n.sender.Send(timed, push.Notification{
			ID:        rec.Installation.Name(rec.id()),
			Type:      rec.Type,
			To:        rec.To,
			ReplaceID: replaceID,
			Title:     rec.Title,
			Body:      rec.Body,
		})
		cancel()
	}

	now := n.client.Clock.Now()
	n.recordResult(rec.To, cause, now)
	if cause == nil {
		n.observe("sent", rec.Key)
		if _, err := n.records.markSent(ctx, rec.Key, now); err != nil {
			// The store's error may be NotDone, which would hide the send.
			return false, nil, &retrytype.Error{
				Code:    retrytype.CodeUnknown,
				Message: "notify: the notification was sent but could not be marked as sent",
				Err:     err,
			}
		}
		return true, nil, nil
	}

	wait := retryBackoff.Drawn(rec.Attempts+1, n.client.Rand)
	if e := (*retrytype.Error)(nil); errors.As(cause, &e) {
		wait = max(wait, min(e.RetryAfter, maxRetryAfter))
	}

	f := failure{
		Key:      rec.Key,
		Attempts: rec.Attempts,
		NextAt:   now.Add(wait),
		Reason:   clip.Text(cause.Error(), clip.Reason),
	}

	f.Rejected = isPermanent(cause) ||
		retryBackoff.AtLeast(rec.Attempts+1, retryBackoff.Max) >= n.config.GiveUpAfter
	recorded, err := n.records.fail(ctx, f)
	n.observe("failed", rec.Key)
	if f.Rejected && recorded && err == nil {
		n.observe("rejected", rec.Key)
		n.client.Logger.Warn("notification failed permanently; the reason is stored with it",
			"channel", n.channel, "event", rec.EventID)
	}
	return f.Rejected && err == nil, cause, err
}

func (n *Notifier) observe(event string, k Key) {
	n.observer.Observe(retryproof.Observation{Component: "notify", Name: n.channel, Event: event, ID: k.EventID})
}

var errOutdated = retrytype.Reject(retrytype.CodePermanent, "the notification was not sent because it is outdated", nil)

// isPermanent reports whether err from a send means that the notification must not be retried.
func isPermanent(err error) bool {
	if errors.Is(err, ErrNoRetry) {
		return true
	}
	code := retrytype.CodeOf(err)
	return retrytype.OutcomeOf(err) == retrytype.NotDone &&
		(code == retrytype.CodePermanent || code == retrytype.CodeInvalid)
}

// recordResult updates a recipient's circuit breaker with the error of a send. Success closes the
// breaker, and so does a permanent error, because it shows that the provider is responding.
func (n *Notifier) recordResult(recipient string, cause error, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if cause == nil || isPermanent(cause) {
		delete(n.breakers, recipient)
		return
	}
	if len(n.breakers) >= maxBreakers {
		clear(n.breakers)
	}

	b := n.breakers[recipient]
	if b.failures++; b.failures >= breakerThreshold {
		b.openUntil = now.Add(breakerBackoff.After(b.failures - breakerThreshold + 1))
	}
	n.breakers[recipient] = b
}

func (n *Notifier) circuitOpen(recipient string) bool {
	now := n.client.Clock.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	return now.Before(n.breakers[recipient].openUntil)
}
