// Package emulator emulates a push provider and the screens of its devices, for the demo, the
// simulator and tests.
//
// Like real providers, it has no idempotency keys: every accepted send causes an alert. A
// notification replaces one with the same replace ID on screen; without a replace ID,
// notifications stack.
//
// Crash points: before the journal's Append returns, the notification may or may not be stored,
// and the sender must treat it as unknown. Afterwards it is durable. A restart loses only the
// scripted faults.
package emulator

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/retrytype"
)

// Limits on one notification, in bytes. The title and the body together stay
// below the 4096 bytes that APNs and FCM allow for a payload.
const (
	MaxToBytes        = 128
	MaxReplaceIDBytes = 256
	MaxTitleBytes     = 256
	MaxBodyBytes      = 2048
)

// Journal persists the emulator's state across restarts.
type Journal interface {
	// Append stores a record durably. After an error, the record may or may not be stored.
	Append(ctx context.Context, record []byte) error
	// Replay calls apply for each record in append order and stops at the first error.
	Replay(ctx context.Context, apply func(record []byte) error) error
}

// Config configures an [Emulator]. The zero value is valid.
type Config struct {
	// Clock provides timestamps and delays. Defaults to clock.System().
	Clock clock.Clock
	// Journal persists the notifications that the emulator accepts. If nil, they are kept in memory
	// only.
	Journal Journal
}

// Shown is a notification displayed on an emulated device's screen.
type Shown struct {
	// ReplaceID is the ID by which a later notification replaces this one. If it is empty, the
	// notification is never replaced.
	ReplaceID string `json:"replace_id"`
	Title     string `json:"title"`
	Body      string `json:"body"`
	// At is when the emulator accepted the send whose text is currently displayed.
	At time.Time `json:"at"`
	// Alerts is how many times the device alerted its user for this notification: once for the
	// first send and once for each replacement.
	Alerts int64 `json:"alerts"`
}

// Totals holds the numbers of displayed notifications and of alerts, summed over all emulated
// devices.
type Totals struct {
	// Shown is the number of notifications displayed on all emulated devices.
	Shown int64
	// Alerts is how many times the devices alerted their users: once per accepted send, even if it
	// replaced a displayed notification.
	Alerts int64
}

// Emulator is a fake push provider that tracks what each recipient's device displays. It is safe
// for concurrent use, starts no goroutines, and holds no lock during delays or journal writes.
type Emulator struct {
	clock   clock.Clock
	journal Journal

	mu      sync.Mutex
	seq     int64 // sequence number of the last send, even if it failed
	screens map[string]map[slot]*line
	totals  Totals
	faults  []Fault
}

// slot is the key of a notification on a device's screen: its replace ID or, if it has none, the
// sequence number of its send.
type slot struct {
	replaceID string
	seq       int64 // the send's sequence number; 0 if replaceID is set
}

type line struct {
	Shown
	seq int64 // sequence number of the send whose text is displayed
}

// New returns an emulator with the notifications stored in config.Journal, if set. Journal errors
// are returned unchanged; a corrupt record is an error with the outcome Unknown.
func New(ctx context.Context, config Config) (*Emulator, error) {
	e := &Emulator{clock: config.Clock, journal: config.Journal, screens: map[string]map[slot]*line{}}
	e.clock = cmp.Or(e.clock, clock.System())
	if e.journal == nil {
		return e, nil
	}

	err := e.journal.Replay(ctx, func(data []byte) error {
		r, err := parseRecord(data)
		if err != nil {
			return err
		}
		e.apply(r)
		return nil
	})
	if err != nil {
		return nil, err
	}
	return e, nil
}

// Send accepts a notification and displays it on the device of n.To. The error has the outcome
// NotDone (not sent) for an injected [FaultReject], invalid input or a canceled context. It has the
// outcome Unknown for an injected [FaultLoseReply] or a failed write to the [Journal].
func (e *Emulator) Send(ctx context.Context, n push.Notification) error {
	if err := Validate(n); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return retrytype.Reject(retrytype.CodeUnavailable,
			"context done before the notification was sent", context.Cause(ctx))
	}

	fault := e.takeFault(n.To)
	if fault.Delay > 0 {
		if err := e.clock.Sleep(ctx, fault.Delay); err != nil {
			return retrytype.Reject(retrytype.CodeUnavailable,
				"context done before the provider accepted the notification", err)
		}
	}
	if fault.Kind == FaultReject {
		return &retrytype.Error{
			Outcome:    retrytype.NotDone,
			Code:       retrytype.CodeUnavailable,
			Message:    "the push provider rejected the request",
			Hint:       "try again",
			RetryAfter: time.Second,
		}
	}

	if err := e.accept(ctx, n); err != nil {
		return err
	}
	if fault.Kind == FaultLoseReply {
		return errReplyLost
	}
	return nil
}

// errReplyLost is the error injected by FaultLoseReply.
var errReplyLost = &retrytype.Error{
	Outcome: retrytype.Unknown,
	Code:    retrytype.CodeUnknown,
	Message: "the push provider's reply was lost",
}

func (e *Emulator) accept(ctx context.Context, n push.Notification) error {
	now := e.clock.Now()
	e.mu.Lock()
	e.seq++
	r := record{
		Version:   recordVersion,
		Seq:       e.seq,
		At:        now,
		To:        n.To,
		ReplaceID: n.ReplaceID,
		Title:     n.Title,
		Body:      n.Body,
	}

	e.mu.Unlock()
	if e.journal != nil {
		if err := e.journal.Append(ctx, r.encode()); err != nil {
			return &retrytype.Error{
				Outcome: retrytype.Unknown,
				Code:    retrytype.CodeUnknown,
				Message: "the push emulator cannot write the notification to its journal",
				Err:     err,
			}
		}
	}

	e.apply(r)
	return nil
}

// apply displays an accepted notification on its recipient's screen. Calls may come in any order
// with the same result, which matters because concurrent sends can be stored, and so replayed after
// a restart, out of sequence.
func (e *Emulator) apply(r record) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.seq = max(e.seq, r.Seq)
	screen := e.screens[r.To]
	if screen == nil {
		screen = map[slot]*line{}
		e.screens[r.To] = screen
	}

	where := slot{replaceID: r.ReplaceID}
	if r.ReplaceID == "" {
		where.seq = r.Seq
	}

	l := screen[where]
	if l == nil {
		l = &line{}
		screen[where] = l
		e.totals.Shown++
	}

	l.Alerts++
	e.totals.Alerts++
	if r.Seq > l.seq {
		l.seq = r.Seq
		l.ReplaceID, l.Title, l.Body, l.At = r.ReplaceID, r.Title, r.Body, r.At
	}
}

// Screen returns the notifications displayed for a recipient, most recently sent first.
func (e *Emulator) Screen(to string) []Shown {
	e.mu.Lock()
	lines := make([]line, 0, len(e.screens[to]))
	for _, l := range e.screens[to] { // order: sorted below
		lines = append(lines, *l)
	}

	e.mu.Unlock()
	slices.SortFunc(lines, func(a, b line) int { return cmp.Compare(b.seq, a.seq) })
	out := make([]Shown, len(lines))
	for i, l := range lines {
		out[i] = l.Shown
	}
	return out
}

// Totals returns the numbers of displayed notifications and of alerts, summed over all emulated
// devices.
func (e *Emulator) Totals() Totals {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.totals
}

// Validate reports all invalid fields of n in one error, which has [retrytype.CodeInvalid] and the
// outcome NotDone (not sent).
func Validate(n push.Notification) error {
	var problems []error
	text := func(name, value string, limit int, required bool) {
		switch {
		case required && value == "":
			problems = append(problems, errors.New(name+" is empty"))
		case len(value) > limit:
			problems = append(problems, errors.New(name+" is too long"))
		case !utf8.ValidString(value):
			problems = append(problems, errors.New(name+" is not UTF-8"))
		}
	}

	text("to", n.To, MaxToBytes, true)
	text("replace_id", n.ReplaceID, MaxReplaceIDBytes, false)
	text("title", n.Title, MaxTitleBytes, n.Body == "")
	text("body", n.Body, MaxBodyBytes, false)
	if len(problems) == 0 {
		return nil
	}

	return retrytype.Reject(retrytype.CodeInvalid,
		"the notification is invalid", errors.Join(problems...))
}
