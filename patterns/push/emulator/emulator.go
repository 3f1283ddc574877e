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
//
// Like the API for driver authors, this package may change in a minor release.
package emulator

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/push"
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

	seq int64 // sequence number of the send whose text is displayed
}

// Totals holds the numbers of displayed notifications and of alerts, summed over all emulated
// devices.
type Totals struct {
	// Shown is the number of notifications displayed on all emulated devices.
	Shown int64 `json:"shown"`
	// Alerts is how many times the devices alerted their users: once per accepted send, even if it
	// replaced a displayed notification.
	Alerts int64 `json:"alerts"`
}

// Emulator is a fake push provider that tracks what each recipient's device displays. It is safe
// for concurrent use, starts no goroutines, and holds no lock during delays or journal writes.
type Emulator struct {
	clock   clock.Clock
	journal Journal

	mu      sync.Mutex
	seq     int64 // sequence number of the last send, even if it failed
	screens map[string]map[slot]Shown
	totals  Totals
	faults  []Fault
}

// slot is the key of a notification on a device's screen: its replace ID or, if it has none, the
// sequence number of its send.
type slot struct {
	replaceID string
	seq       int64 // the send's sequence number; 0 if replaceID is set
}

// New returns an emulator with the notifications stored in config.Journal, if set. Journal errors
// are returned unchanged; a corrupt record is an error with the outcome Unknown.
func New(ctx context.Context, config Config) (*Emulator, error) {
	e := &Emulator{
		clock:   cmp.Or(config.Clock, clock.System()),
		journal: config.Journal,
		screens: map[string]map[slot]Shown{},
	}
	if e.journal == nil {
		return e, nil
	}

	err := e.journal.Replay(ctx, func(data []byte) error {
		r, err := parseRecord(data)
		if err == nil {
			e.apply(r)
		}
		return err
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
	m := messageOf(n)
	if err := m.sendable(ctx); err != nil {
		return err
	}

	fault := e.takeFault(n.To)
	if fault.DelayMS > 0 {
		if err := e.clock.Sleep(ctx, time.Duration(fault.DelayMS)*time.Millisecond); err != nil {
			return notSent("context done before the provider accepted the notification", err)
		}
	}
	if fault.Kind == FaultReject {
		return errRejected
	}

	if err := e.accept(ctx, m); err != nil {
		return unknown("the push emulator cannot write the notification to its journal", err)
	}
	if fault.Kind == FaultLoseReply {
		return errReplyLost
	}
	return nil
}

func (e *Emulator) accept(ctx context.Context, m message) error {
	r := record{Version: recordVersion, At: e.clock.Now(), message: m}
	e.mu.Lock()
	e.seq++
	r.Seq = e.seq
	e.mu.Unlock()

	if e.journal != nil {
		data, err := json.Marshal(r)
		if err == nil {
			err = e.journal.Append(ctx, data)
		}
		if err != nil {
			return err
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
	if e.screens[r.To] == nil {
		e.screens[r.To] = map[slot]Shown{}
	}

	where := slot{replaceID: r.ReplaceID}
	if r.ReplaceID == "" {
		where.seq = r.Seq
	}

	shown, replaces := e.screens[r.To][where]
	if !replaces {
		e.totals.Shown++
	}
	if r.Seq > shown.seq {
		shown.seq, shown.ReplaceID, shown.Title, shown.Body, shown.At = r.Seq, r.ReplaceID, r.Title, r.Body, r.At
	}
	shown.Alerts++
	e.totals.Alerts++
	e.screens[r.To][where] = shown
}

// Screen returns the notifications displayed for a recipient, most recently sent first.
func (e *Emulator) Screen(to string) []Shown {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.SortedFunc(maps.Values(e.screens[to]), func(a, b Shown) int { return cmp.Compare(b.seq, a.seq) })
}

// Totals returns the numbers of displayed notifications and of alerts, summed over all emulated
// devices.
func (e *Emulator) Totals() Totals {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.totals
}
