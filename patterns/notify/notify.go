// Package notify sends notifications reliably. [Notifier.Add] stores one in the same transaction as
// the change that it announces. retryproof.Client.Run sends it after the commit, marks it as sent, and
// retries what failed or was interrupted by a crash.
//
// The client's observers receive the Component "notify", the channel as Name and the event's ID.
// The Event is "sent", "failed", "rejected" (once per notification), or "skipped" if
// [Notifier.Finish] has not sent it.
//
// Guarantees:
//   - A SENT or REJECTED notification is never sent again.
//   - A PENDING notification is retried until the provider accepts it, rejects it permanently, or
//     has failed for Config.GiveUpAfter.
//   - A recipient whose sends fail or hang uses a bounded share of the concurrency.
//
// Limitations: delivery is unordered and at least once. A crash before the result is stored, or an
// unknown outcome, sends a duplicate. It has the same Record.ReplaceID and so replaces the first copy
// on screen. Without a ReplaceID, as for email, timeouts cause at most three copies. Package delivery
// offers stricter policies.
package notify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/scheduler"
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
	// Timeout limits one call of the Sender. A send that it interrupts is repeated although the provider
	// may have accepted it: as [CopyDelay] allows, unless it has a Record.ReplaceID. Defaults to 30 s.
	Timeout time.Duration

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

// overdue is how long a notification that was added outside Client.Run is left to [Notifier.Finish]. It
// exceeds the usual redelivery delay of a message queue.
const overdue = 5 * time.Minute

// retryBackoff is the delay between attempts for one notification.
var retryBackoff = backoff.Doubling{Min: 2 * time.Second, Max: 5 * time.Minute}

// CopyDelay returns how long to wait before another visible copy of a notification, after the given number
// of sends with an unknown outcome: a minute, and then an hour, so that a short outage does not use up the
// copies. It returns zero if no further copy may be sent.
func CopyDelay(copies int) time.Duration {
	return map[int]time.Duration{1: time.Minute, 2: time.Hour}[copies]
}

// Notifier stores the notifications of one channel in transactions of type Tx, and sends them. It is
// safe for concurrent use.
type Notifier[Tx any] struct {
	client *retryproof.Client[Tx]
	queue  *scheduler.Queue[row]
	sender Sender
	config Config
}

// New returns a notifier for a channel, for example "orders.email". The payment service uses "push".
//
// New adds the sending to the client's background work as the task "notify:<channel>", and the deletion
// of expired rows, including those of a delivery.Sender, as "expire:<channel>". The client's database
// must have [Tables].
func New[Tx any](client *retryproof.Client[Tx], channel string, sender Sender, config Config) (*Notifier[Tx], error) {
	if channel == "" || len(channel) > 64 || sender == nil {
		return nil, errors.New("notify: New requires a channel of 1 to 64 bytes and a Sender")
	}
	if config.Timeout < 0 || config.Concurrency < 0 || config.GiveUpAfter < 0 {
		return nil, errors.New("notify: Config.Timeout, Concurrency and GiveUpAfter must not be negative")
	}
	config.Concurrency = cmp.Or(config.Concurrency, 256)
	config.GiveUpAfter = cmp.Or(config.GiveUpAfter, 24*time.Hour)

	n := &Notifier[Tx]{client: client, sender: sender, config: config}
	n.queue = &scheduler.Queue[row]{
		Scheduler:   client.Control().Scheduler,
		Table:       notifications,
		Name:        channel,
		Timeout:     cmp.Or(config.Timeout, 30*time.Second),
		Backoff:     retryBackoff,
		Concurrency: config.Concurrency,
		Guarded:     true,
		Run:         n.attempt,
		Abandon:     n.abandon,
	}
	if err := client.AddTask(retryproof.Task{Name: "expire:" + channel, RunOnce: n.prune, Interval: time.Minute}); err != nil {
		return nil, err
	}
	n.queue.Add("notify:"+channel, 2*time.Second)
	return n, nil
}

func (n *Notifier[Tx]) prune(ctx context.Context) (int, error) {
	tables := Tables()
	if sender, ok := n.sender.(interface{ Tables() []*store.Schema }); ok {
		tables = append(tables, sender.Tables()...)
	}
	return store.Prune(ctx, n.queue.DB, n.queue.Clock.Now(), tables, nil)
}

// Add inserts a PENDING notification on the notifier's channel in tx, unless its key exists. CreatedAt
// defaults to now. It fails with CodeInvalid if [Record.Check] does, or another service has used the key.
//
// A process that does not call retryproof.Client.Run, such as a Lambda function, calls
// [Notifier.Finish] after the commit. Otherwise the notification waits for five minutes.
func (n *Notifier[Tx]) Add(ctx context.Context, tx Tx, rec Record) error {
	q, now := n.queue, n.queue.Clock.Now()
	rec.Channel, rec.CreatedAt = q.Name, cmp.Or(rec.CreatedAt, now)
	rec.State, rec.SentAt, rec.Reason = Pending, time.Time{}, ""
	if err := rec.Check(); err != nil {
		return err
	}

	added := row{Record: rec, service: q.Service}
	defer n.client.Control().WakeAfterCommit(ctx, q.Wake())

	return n.client.DB().Within(tx).Update(ctx, store.Op{Name: "notify.add", Now: now, Decide: func(tx *store.Tx) error {
		switch stored := notifications.GetFresh(tx, rec.at()...); {
		case stored == nil:
			notifications.Save(tx, &added, now)
		case stored.service != q.Service:
			return store.Invalid(fmt.Sprintf("notify: the service %q uses channel %q too; choose another name", stored.service, q.Name))
		}
		return nil
	}})
}

// Finish makes the first attempt at the notification of an event, if there is one. During
// retryproof.Client.Run it does nothing. k.Channel is set to the notifier's channel.
//
// It returns nil when the event can be acknowledged: the notification is SENT or REJECTED, or the
// notifier's task will send it because an attempt has failed or recent sends to the recipient did. An
// error means that the store failed; call Finish again. It takes no lease, so that a redelivered event
// completes an interrupted send immediately.
func (n *Notifier[Tx]) Finish(ctx context.Context, k Key) error {
	q := n.queue
	q.Wake().Notify()
	return nil
}

// attempt sends a notification once and records the outcome. A permanent error does not count against
// the recipient, because it shows that the provider is responding.
func (n *Notifier[Tx]) attempt(ctx context.Context, held *row) scheduler.Result {
	cause, tries := n.send(ctx, held.Record), max(held.item.Tries, 1)
	if cause == nil {
		n.observe("sent", held.Key)
		err := n.markSent(ctx, held.Key)
		return scheduler.Result{Succeeded: err == nil, Err: err}
	}

	rejected := isPermanent(cause) || retryBackoff.AtLeast(tries) >= n.config.GiveUpAfter
	next := n.queue.Next(&held.item, n.queue.Clock.Now(), cause)

	// The provider may have accepted a send that timed out, and nothing would replace that copy.
	copies := held.copies
	if held.ReplaceID == "" && errors.Is(context.Cause(ctx), context.DeadlineExceeded) && retrytype.OutcomeOf(cause) == retrytype.Unknown {
		copies++
		next, rejected = next.Add(CopyDelay(copies)), rejected || CopyDelay(copies) == 0
	}

	stored, err := n.update(ctx, "fail", held, func(r *row, now time.Time) {
		r.item.Tries, r.copies, r.Reason = tries, copies, clip.Text(cause.Error(), clip.Reason)
		if r.item.Release(now, next, cause); rejected {
			r.end(Rejected, r.CreatedAt)
		}
	})

	n.observe("failed", held.Key)
	if rejected && stored {
		n.observe("rejected", held.Key)
		n.queue.Logger.Warn("notification failed permanently; the reason is stored with it",
			"channel", held.Channel, "event", held.EventID)
	}

	// cause must not change, because the update may still be running after a timeout.
	result := scheduler.Result{Succeeded: rejected && err == nil, Err: err}
	if !isPermanent(cause) {
		result.Cause = cause
	}
	return result
}

func (n *Notifier[Tx]) send(ctx context.Context, rec Record) error {
	if n.config.Outdated != nil && n.config.Outdated(ctx, rec) {
		return errOutdated
	}
	if rec.ReplaceID != "" { // an empty ID replaces nothing
		rec.ReplaceID = rec.Installation.Name(rec.ReplaceID)
	}
	return n.sender.Send(ctx, push.Notification{
		ID:        rec.Installation.Name(rec.id()),
		Type:      rec.Type,
		To:        rec.To,
		ReplaceID: rec.ReplaceID,
		Title:     rec.Title,
		Body:      rec.Body,
		MaybeSent: n.queue.Restore.Lost(rec.CreatedAt),
	})
}

// markSent records a successful send, even if ctx is canceled or another attempt has the lease.
func (n *Notifier[Tx]) markSent(ctx context.Context, k Key) error {
	ctx, cancel := n.queue.Clock.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()

	now := n.queue.Clock.Now()
	op := store.Op{Name: "notification.sent", Now: now, Reads: []store.Key{notifications.At(k.at()...)}}
	op.Decide = func(tx *store.Tx) error {
		if r := notifications.Get(tx, k.at()...); r != nil && r.State == Pending {
			r.SentAt, r.item.Tries = now, max(r.item.Tries, 1)
			r.end(Sent, now)
			notifications.Save(tx, r, now)
		}
		return nil
	}

	if err := n.queue.DB.Update(ctx, op); err != nil { // it may be NotDone, which would hide the send
		return &retrytype.Error{Code: retrytype.CodeUnknown, Message: "notify: the notification was sent but could not be marked as sent", Err: err}
	}
	return nil
}

// update changes a notification unless it has ended or been attempted since held was read, and reports
// whether it did.
func (n *Notifier[Tx]) update(ctx context.Context, name string, held *row, change func(*row, time.Time)) (bool, error) {
	var current atomic.Bool // the function may outlive a call that times out
	ours, err := n.queue.Update(ctx, name, held, func(tx *store.Tx, r *row, now time.Time) {
		if current.Store(r.State == Pending && r.item.Tries == held.item.Tries); current.Load() {
			change(r, now)
			notifications.Save(tx, r, now)
		}
	})
	return ours && current.Load(), err
}

func (n *Notifier[Tx]) abandon(ctx context.Context, held *row, actor, reason string) error {
	stored, err := n.update(ctx, "cancel", held, func(r *row, _ time.Time) {
		r.Reason = clip.Text("canceled by "+actor+": "+reason, clip.Reason)
		r.end(Rejected, r.CreatedAt)
	})
	if err == nil && !stored {
		return scheduler.ErrRunning
	}
	return err
}

func (n *Notifier[Tx]) observe(event string, k Key) {
	n.client.Observe(retryproof.Observation{Component: "notify", Name: k.Channel, Event: event, ID: k.EventID})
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
