package notify

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/patterns/window"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Dedup drops a message if another event has recently notified its recipient with the same
// Message.DedupKey. The zero value drops none.
type Dedup struct {
	// DB holds the recent keys, as in window.Window. If it fails, the message is sent.
	DB store.DB

	// Window is how long a message suppresses its duplicates.
	Window time.Duration
}

// Cap drops a message if its recipient has had Limit others within Period. A message counts once,
// whatever the number of devices and attempts, and a duplicate does not count. The zero value drops none.
//
// It applies to every message of a notifier, so use a separate notifier for those that must arrive.
type Cap struct {
	// DB holds the counts, as in window.Window. It may be Dedup.DB. If it fails, the message is sent.
	DB store.DB

	Limit  int
	Period time.Duration
}

func (d Dedup) validate() error {
	if d == (Dedup{}) {
		return nil
	}
	if d.DB == nil || d.Window <= 0 {
		return errors.New("notify: Config.Dedup requires a DB and a positive Window")
	}
	return nil
}

func (c Cap) validate() error {
	if c == (Cap{}) {
		return nil
	}
	if c.DB == nil || c.Limit <= 0 || c.Period <= 0 {
		return errors.New("notify: Config.Cap requires a DB, and a positive Limit and Period")
	}
	return nil
}

// isLimited reports whether m is subject to deduplication (Config.Dedup) or to the limit on messages
// per recipient (Config.Cap).
func (n *notifier) isLimited(m Message) bool { return m.DedupKey != "" || n.config.Cap.DB != nil }

// admit applies Config.Dedup and Config.Cap to a message. It returns routes, the ways to reach the
// recipient, or a rejection if the message is outdated, a duplicate or over the cap.
//
// admit runs after the transaction of Add has committed, so a message that was rolled back counts
// toward neither limit. Both limits record the ID of the event that they have admitted. If admit runs
// again after a crash, the same event therefore passes again and is not counted twice.
func (n *notifier) admit(ctx context.Context, in input, routes []route) outcome {
	// Reject an outdated message before it is counted. It will not be sent, so it must not cause a
	// newer message to be dropped as a duplicate or as over the cap.
	if n.isLimited(in.Message) && n.isOutdated(ctx, in.Message) {
		return n.reject(in, reasonOutdated)
	}

	var recent window.Window // admits everything
	if in.DedupKey != "" {
		recent = n.window(n.config.Dedup.DB, in)
	}
	original := window.Entry{
		Key:     n.windowKey(in.To, in.DedupKey),
		Request: in.id(),
		Length:  n.config.Dedup.Window,
	}

	// Enter returns nil if it admits the message, and otherwise the IDs of the messages that have used
	// up the limit. The limit here is the default of one, so others[0] is the original.
	if others := recent.Enter(ctx, original); others != nil {
		n.observe("duplicate", in)
		return outcome{Rejected: "it is a duplicate of " + others[0]}
	}

	counts := n.window(n.config.Cap.DB, in)
	allowance := window.Entry{
		Key:     n.windowKey(in.To, ""),
		Request: in.id(),
		Limit:   n.config.Cap.Limit,
		Length:  n.config.Cap.Period,
	}
	if others := counts.Enter(ctx, allowance); others != nil {
		// The recipient never gets this message, so it must not suppress a later one.
		recent.Leave(ctx, original.Key, original.Request)
		n.observe("capped", in)
		return outcome{Rejected: "the recipient has reached the cap"}
	}
	return outcome{Routes: routes}
}

func (n *notifier) isClientDB(db store.DB) bool { return db != nil && db.ID() == n.db.ID() }

// windowKey returns the key under which a recipient's recent messages are recorded: for Config.Dedup
// if dedupKey is set, and for Config.Cap otherwise. The key is a hash that includes the database's ID,
// because the records may be in a cache that other installations share. The service's "@region" suffix
// is left out.
func (n *notifier) windowKey(recipient, dedupKey string) string {
	service, _, _ := strings.Cut(n.service, "@")
	return string(retrytype.Derive("ntf", string(n.db.ID()), service, n.name, recipient, dedupKey))
}

// window returns the window in db that applies Config.Dedup or Config.Cap to the message in. If db
// fails, the message is admitted and a warning is logged.
func (n *notifier) window(db store.DB, in input) window.Window {
	config := extend.Config(n.client)
	return window.Window{
		DB:      db,
		Clock:   config.Clock,
		Timeout: min(time.Second, n.config.Timeout/4), // admit makes up to three calls in one attempt
		Observe: func(what string, err error) {
			if what != window.ObservedFailedOpen {
				return
			}
			n.observe(what, in)
			config.Logger.Warn("notification's window or cap could not be checked; the check is skipped",
				"notifier", n.name, "event", in.EventID, "error", err)
		},
	}
}
