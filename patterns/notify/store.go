package notify

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// State is the state of a notification.
type State string

const (
	// Pending: recorded with the effect; it may or may not have been sent.
	Pending State = "PENDING"
	// Sent: the provider took it.
	Sent State = "SENT"
	// Rejected: it is not sent any more, and Record.Reason says why.
	Rejected State = "REJECTED"
)

// Key names one notification: one event, announced on one channel.
type Key struct {
	EventID string
	Channel string
}

// Record is the durable wish to notify somebody, inserted in the transaction of
// the effect that it announces; inserting one that is there changes
// nothing.
type Record struct {
	Key
	// Installation is the id of the ledger that holds it: the store gives it with every notification.
	Installation core.InstallationID
	// ReplaceID is what is announced, for example the payment id: a repeat with
	// the same one takes the first one's place on the screen.
	ReplaceID string
	// To is the person.
	To    string
	Title string
	Body  string
	State State
	// Attempts counts tries, as far as they were recorded: one whose process died
	// before it wrote down how the try ended is not among them.
	Attempts  int
	CreatedAt time.Time
	SentAt    time.Time
	// NextAt is when a PENDING notification is due; zero until somebody has failed to send
	// it, or has claimed it.
	NextAt time.Time
	// Reason is why the last recorded try failed; empty when none did.
	Reason string
}

// Check refuses a notification that nobody could name, and texts that no store can keep, NotDone
// with CodeInvalid. Stores call it.
func (i Record) Check() error {
	if i.EventID == "" || i.Channel == "" {
		return core.Reject(core.CodeInvalid, "a notification lacks its event or its channel", nil)
	}
	if err := core.CheckIDs("the event or the channel of a notification", i.EventID, i.Channel); err != nil {
		return err
	}
	return core.CheckText("a text of a notification", i.ReplaceID, i.To, i.Title, i.Body)
}

// ClaimParams ask for notifications that are due, and leases them.
type ClaimParams struct {
	Channel string
	// Now is the time by which it is judged what is due: NextAt at or before it.
	Now time.Time
	// OverdueAt makes those due that have no NextAt and were created at or before it.
	OverdueAt time.Time
	// Until becomes NextAt of what is claimed: nobody else is given it before.
	Until time.Time
	// Limit is how many at most. 0 and less are none.
	Limit int
}

// Failure is a try that did not succeed.
type Failure struct {
	Key
	// Attempts is Record.Sends as whoever tried has read it: of two tries at once one is
	// recorded.
	Attempts int
	// NextAt is when to try again.
	NextAt time.Time
	// Rejected ends it: the notification is REJECTED.
	Rejected bool
	// Reason says why, in UTF-8 without zero bytes.
	Reason string
}

// Store keeps notifications.
type Store interface {
	// Get reads one; nil when there is none.
	Get(ctx context.Context, k Key) (*Record, error)
	// MarkSent moves PENDING to SENT at now and raises Sends; false when it was
	// not PENDING.
	MarkSent(ctx context.Context, k Key, now time.Time) (bool, error)
	// Claim leases PENDING notifications that are due and returns them as they were before,
	// ordered by (NextAt, or CreatedAt of those that have none; then EventID). It
	// leaves out what another claim holds at that moment.
	Claim(ctx context.Context, c ClaimParams) ([]Record, error)
	// Fail raises Sends of a notification that is PENDING and was tried f.Tried times, and
	// notes the reason; it is due again at NextAt, or REJECTED. False when it was not
	// so.
	Fail(ctx context.Context, f Failure) (bool, error)
}
