package sim

import (
	"strings"

	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Notification is the stored record of a push notification.
type Notification struct {
	// EventID identifies the event that it announces.
	EventID string
	State   notify.State
}

// notificationEndpoint is in the scope of the operations that send notifications.
const notificationEndpoint = "service:" + payments.ServiceName + "/" + payments.ChannelPush

// NotificationOf decodes a database row, and reports whether it is the record of a notification.
func NotificationOf(table *store.Schema, row store.Row) (Notification, bool) {
	if table != operationsTable || Column(table, row, "endpoint").Text != notificationEndpoint {
		return Notification{}, false
	}

	n := Notification{EventID: Column(table, row, "idempotency_key").Text}
	switch state := retrytype.State(stateOf(table, row)); {
	case !state.Final():
		n.State = notify.Pending
	case strings.Contains(Column(table, row, "result").Text, `"sent":true`):
		n.State = notify.Sent
	default:
		n.State = notify.Rejected
	}
	return n, true
}

// notice is what the auditor has observed about the notification of one payment or refund.
type notice struct {
	created    store.Write // the write that inserted its record
	claims     int         // the attempts that were claimed before it was marked as sent
	markedSent bool
	shown      bool // the buyer got it, or that of the reversal which replaces it
}

// mirrorNotification updates the auditor's view of a notification's record.
func (a *auditor) mirrorNotification(key store.Key, row store.Row, n Notification) {
	if n.State == notify.Sent {
		a.transfer(n.EventID).notice.markedSent = true
	}
	a.w.backlog.notifications.set(key, a.dueAt(row), n.State == notify.Pending)
	a.w.wakeRole("notifier")
}

// notificationWritten tracks a committed write to a notification's record. It keeps the row as it
// was inserted, and counts the attempts that start before the notification is marked as sent.
func (a *auditor) notificationWritten(row *Access, n Notification) {
	notice := &a.transfer(n.EventID).notice
	if row.Old == nil {
		notice.created = store.Write{Key: row.Key, Row: row.New}
	}
	if !isClaim(row) || notice.markedSent {
		return
	}

	notice.claims++
	if notice.claims > 1 {
		a.w.counts.LateNotifications++
	}
}

// pushed audits a notification that the push provider has accepted. Each push needs its own attempt,
// which must have started before the notification was marked as sent. A repeated push must replace the
// first copy on the buyer's screen.
func (a *auditor) pushed(n push.Notification) {
	t := a.transfer(n.ID)
	t.pushes++
	t.notice.shown = true
	if n.Type == payments.EventRefundReversed && n.ReplaceID != "" {
		a.transfer(n.ReplaceID).notice.shown = true
	}

	fromService := n.ID != ""
	if fromService && t.pushes > t.notice.claims {
		a.violate(ViolationStacked, "the notification of %s was pushed %d times, but claimed only %d times while unsent",
			t.id, t.pushes, t.notice.claims)
	}

	shown := 0
	for _, s := range a.w.phones.Screen(n.To) {
		if s.ReplaceID == n.ReplaceID && s.Title == n.Title && s.Body == n.Body {
			shown++
		}
	}

	// Two different refunds can have the same text. Identical notifications are therefore a violation
	// only if this one was pushed more than once.
	if shown > 1 && t.pushes > 1 {
		a.violate(ViolationStacked, "payment or refund %s has %d identical notifications on the buyer's screen", t.id, shown)
	}
}
