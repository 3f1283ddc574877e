// Package notify sends a message to a person once: the notification is
// recorded in the transaction of the effect that it announces, sent after the
// commit, and marked as sent. Whoever meets a PENDING notification finishes it: the
// redelivery of its event, and RunOnce, a step that looks for what is left.
//
// Promises: a notification that is SENT or REJECTED is not sent again; a PENDING one is
// tried until the provider takes it, until the provider says that it never will, or
// until it has failed for Config.GiveUpAfter. A failed try holds up nobody: it is
// recorded beside the notification, and Finish is done with the message.
//
// Does not promise: one send. A crash between the send and the mark sends twice, and
// so may two processes that try at once, as a redelivery and RunOnce can; the replace
// id makes the second copy take the first one's place. It does not promise order,
// either.
//
// Crash points: before the send, PENDING, the redelivery sends; after the send,
// PENDING, the redelivery sends again with the same replace id; after the mark,
// SENT; after a failed try was recorded, PENDING with NextAt, RunOnce sends; after
// RunOnce's claim, the same once the claim's minute is over.
package notify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/clip"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/patterns/push"
)

// Sender is a push provider.
type Sender interface {
	// Send hands the notification to the provider; nil means it was taken. An error
	// that is NotDone with CodePermanent or CodeInvalid is about this notification or
	// this person, and no try can help. What is wrong with the provider or with our
	// account there must not look like that.
	Send(ctx context.Context, n push.Notification) error
}

// Config sets a notifier. The zero value works.
type Config struct {
	// Overdue is the age from which RunOnce takes a notification that nobody has tried:
	// longer than a redelivery takes, so that it does not send what a worker is about
	// to send. Defaults to 5 min.
	Overdue time.Duration
	// GiveUpAfter ends a notification that has failed for so long: a provider that never
	// takes it must not be asked forever. The time is told by the number of tries, as
	// the shortest that they can have taken, so that none is ended for having waited
	// while nothing ran: it ends within two GiveUpAfter. Defaults to 24 h.
	GiveUpAfter time.Duration
	// Outdated reports that a notification is not true any more: it is not sent, and becomes
	// REJECTED. It is asked before each try. Defaults to false.
	Outdated func(ctx context.Context, i Record) bool
	// Clock is the time. Defaults to clock.System().
	Clock clock.Clock
	// Rand makes the jitter. Defaults to entropy.System().
	Rand entropy.Source
	// Observe is told "sent", "skipped" (nothing to send, or not now), "failed" and
	// "rejected", once, with the notification. Defaults to nothing.
	Observe func(what string, i Record)
}

// A batch fits its lease: batch × sendTimeout < lease, so that a claim does not end
// under a step that works on it.
const (
	batch       = 10
	sendTimeout = 5 * time.Second
	lease       = time.Minute
)

// retryBackoff are those between two tries of one notification.
var retryBackoff = backoff.Doubling{Min: 2 * time.Second, Max: 5 * time.Minute}

// maxRetryAfter bounds the wait that a provider asks for.
const maxRetryAfter = time.Hour

// A provider that has failed so often in a row is not asked by Finish for a while: one
// that does not answer would take sendTimeout of every message.
const breakerThreshold = 3

// breakerBackoff are how long it is not asked.
var breakerBackoff = backoff.Doubling{Min: time.Second, Max: time.Minute}

// Notifier finishes notifications of one channel. Safe for concurrent use.
type Notifier struct {
	store   Store
	sender  Sender
	channel string
	config  Config

	mu sync.Mutex
	// failures in a row, of whatever notification, and until when Finish leaves what is new.
	failures  int
	openUntil time.Time
}

// New returns a notifier for a channel, for example "push".
func New(store Store, channel string, sender Sender, config Config) *Notifier {
	if config.Overdue <= 0 {
		config.Overdue = 5 * time.Minute
	}
	if config.GiveUpAfter <= 0 {
		config.GiveUpAfter = 24 * time.Hour
	}
	if config.Outdated == nil {
		config.Outdated = func(context.Context, Record) bool { return false }
	}
	config.Clock = cmp.Or(config.Clock, clock.System())
	config.Rand = cmp.Or(config.Rand, entropy.System())
	if config.Observe == nil {
		config.Observe = func(string, Record) {}
	}
	return &Notifier{store: store, sender: sender, channel: channel, config: config}
}

// Finish sends what the event's notification still has to send. An event without an
// notification has nothing to finish. Nil means that the message is done with: the
// provider took it, or the notification is left to RunOnce, as it is after a try that failed
// and while the provider is in trouble. An error means that nobody could write down
// what happened: call again.
func (n *Notifier) Finish(ctx context.Context, eventID string) error {
	notification, err := n.store.Get(ctx, Key{EventID: eventID, Channel: n.channel})
	if err != nil || notification == nil {
		return err
	}
	if notification.State != Pending || !notification.NextAt.IsZero() || n.circuitOpen() { // one with NextAt is RunOnce's
		n.config.Observe("skipped", *notification)
		return nil
	}
	_, cause, err := n.try(ctx, *notification)
	if err != nil {
		return errors.Join(err, cause)
	}
	return nil
}

// RunOnce finishes notifications of the channel that are due: those whose time for another
// try has come, and those that nobody has tried within Config.Overdue. It returns how
// many need nobody any more, and an error when a try failed. Any number of processes
// may call it: what one has claimed, no other is given for a minute.
func (n *Notifier) RunOnce(ctx context.Context) (int, error) {
	now := n.config.Clock.Now()
	until := now.Add(lease)
	due, err := n.store.Claim(ctx, ClaimParams{Channel: n.channel, Now: now, OverdueAt: now.Add(-n.config.Overdue), Until: until, Limit: batch})
	if err != nil {
		return 0, err
	}
	done := 0
	var errs []error
	for _, notification := range due {
		if ctx.Err() != nil || clock.Stale(until, n.config.Clock.Now().Add(sendTimeout), 0) {
			break // the rest is due again when the lease is over
		}
		finished, cause, err := n.try(ctx, notification)
		if finished {
			done++
			continue
		}
		errs = append(errs, fmt.Errorf("notify: the notification of %s: %w", notification.EventID, errors.Join(cause, err)))
	}
	return done, errors.Join(errs...)
}

// try sends a notification once and writes down how that ended: over says that the notification
// needs nobody any more, cause why the provider did not take it, and err why that could
// not be written down.
func (n *Notifier) try(ctx context.Context, i Record) (finished bool, cause, err error) {
	replaceID := i.ReplaceID
	if replaceID != "" { // else it replaces nothing
		replaceID = i.Installation.Name(replaceID)
	}
	if cause = errOutdated; !n.config.Outdated(ctx, i) {
		timed, cancel := n.config.Clock.WithTimeout(ctx, sendTimeout) // leaves the caller time to write
		cause = n.sender.Send(timed, push.Notification{ID: i.Installation.Name(i.EventID), To: i.To, ReplaceID: replaceID, Title: i.Title, Body: i.Body})
		cancel()
	}
	now := n.config.Clock.Now()
	n.recordResult(cause, now)
	if cause == nil {
		n.config.Observe("sent", i)
		_, err = n.store.MarkSent(ctx, i.Key, now)
		return err == nil, nil, err
	}
	wait := retryBackoff.Drawn(i.Attempts+1, n.config.Rand)
	if e := (*core.Error)(nil); errors.As(cause, &e) {
		wait = max(wait, min(e.RetryAfter, maxRetryAfter))
	}
	f := Failure{Key: i.Key, Attempts: i.Attempts, NextAt: now.Add(wait), Reason: clip.Text(cause.Error(), clip.Reason)}
	f.Rejected = isPermanent(cause) || retryBackoff.AtLeast(i.Attempts+1, retryBackoff.Max) >= n.config.GiveUpAfter
	recorded, err := n.store.Fail(ctx, f)
	i.Reason = f.Reason
	n.config.Observe("failed", i)
	if f.Rejected && recorded && err == nil {
		n.config.Observe("rejected", i)
	}
	return f.Rejected && err == nil, cause, err
}

var errOutdated = core.Reject(core.CodePermanent, "it is not true any more", nil)

// isPermanent reports that no other try can help.
func isPermanent(err error) bool {
	code := core.CodeOf(err)
	return core.OutcomeOf(err) == core.NotDone && (code == core.CodePermanent || code == core.CodeInvalid)
}

// recordResult counts failures in a row that are not about one person.
func (n *Notifier) recordResult(cause error, now time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if cause == nil || isPermanent(cause) {
		n.failures, n.openUntil = 0, time.Time{}
		return
	}
	if n.failures++; n.failures >= breakerThreshold {
		n.openUntil = now.Add(breakerBackoff.After(n.failures - breakerThreshold + 1))
	}
}

func (n *Notifier) circuitOpen() bool {
	now := n.config.Clock.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	return now.Before(n.openUntil)
}
