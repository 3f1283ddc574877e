// Package sequence keeps late copies from undoing newer actions: a
// device numbers its actions with one counter, and the server compares that number
// when it writes. Repeats are harmless by their shape; this package adds order.
//
// Promises:
//   - a write is applied only when its version is higher than the last one that was
//     applied to its subject, in one transaction, as a compare-and-set;
//   - a copy of the last write is answered with what was recorded of it, an older one
//     with what stands now, and neither changes anything;
//   - one version with two meanings is refused;
//   - the high-water marks never expire, and [Store].Last tells an app that lost its
//     journal what the server accepted last; where an action can come to
//     nothing after its mark, [Store].Recent leads back to one that did not.
//
// Does not promise: order between two devices, since each counts for itself; the own
// outcome of a copy that is older than the last write. Whoever needs that keeps the
// outcome under the action's key: an effect's guard answers for the action, the
// version decides whether it is applied, and both commit together (case 26).
//
// Never order by a time that a device made: users, carriers and time daemons set
// those clocks, and they jump. Times are kept here for people and compared nowhere.
//
// Crash points: before the commit nothing happened and the action is sent again with
// its version; after it a copy is a repeat. A device that dies between taking a number
// and using it leaves a gap, and gaps mean nothing.
package sequence

import (
	"bytes"
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// MaxValueBytes is the most that Write.Value holds: a mark lives forever, so it
// stays small.
const MaxValueBytes = 8 << 10

// Store keeps the high-water marks. Each method is one transaction, closed: it
// carries all it needs.
//
// Errors are as in effect.Store: NotDone means that nothing was written, anything
// else is Unknown. After a lost answer the same write is sent again: it is then a
// Duplicate, which says that the first one landed.
type Store interface {
	// Apply writes w if its version is higher than its subject's mark, and says what
	// stands now; see Write and Result.
	Apply(ctx context.Context, w Write) (Result, error)
	// Last is the mark with the highest version of the line, nil when the line has
	// none: the last action of the device that was accepted. Should a broken device
	// have used one version for two subjects, the lesser subject is last.
	Last(ctx context.Context, l CounterID) (*Mark, error)
	// Recent lists the line's marks from the highest Version down, and by Subject among equal
	// ones: those behind after, the last one of the page before; the zero Mark begins at
	// the top. Of a subject there is only its mark, so whoever needs every action back
	// gives each a subject of its own. Limit is how many to return at most.
	Recent(ctx context.Context, l CounterID, after Mark, limit int) ([]Mark, error)
	// Get is the subject's mark, nil when there is none.
	Get(ctx context.Context, l CounterID, subject string) (*Mark, error)
}

// CounterID names one counter.
type CounterID struct {
	// Stream is the kind of action that the counter numbers: "likes".
	Stream string
	// Caller is the authenticated caller, never something a request claims.
	Caller string
	// Device is who counts: an installation of the app, or the source of a stream of
	// events. Two that count must have two names.
	Device string
}

// Write is one action of a device. The caller's part of it comes from the program:
// Value is what the action leads to, whole, and never a change to what is there.
type Write struct {
	CounterID
	// Subject is what the action is about. Actions on two subjects do not overtake
	// each other, although one counter numbers both. Empty is a subject as well: when
	// all writes of a line have it, every older action is stale.
	Subject string
	// Version is the counter's number, 1 or more.
	Version int64
	// Action is the action's id, such as an effect's. It is not a secret.
	Action string
	// Fingerprint is what the action means. Defaults to the fingerprint of Value.
	Fingerprint retryproof.Fingerprint
	// Value is the state that the action sets, or the outcome to remember, at most
	// MaxValueBytes.
	Value []byte
	// Now is kept with the mark and compared with nothing.
	Now time.Time
}

// Mark is a high-water mark: the write with the highest version that was applied to
// a subject.
type Mark struct {
	CounterID
	Subject     string
	Version     int64
	Action      string
	Fingerprint retryproof.Fingerprint
	// Value is what the write carried; nil when that was empty.
	Value []byte
	// At is the write's Now.
	At time.Time
}

// Status is what became of a write.
type Status string

const (
	// Applied: this call wrote it.
	Applied Status = "applied"
	// Duplicate: it is the last write, and was there. Its outcome is Result.Mark.
	Duplicate Status = "duplicate"
	// Stale: a later write was applied, and nothing changed. Result.Mark is that one.
	Stale Status = "stale"
	// Mismatch: the version is that of the last write, and that one meant something
	// else. Nothing changed. The device counts wrongly: see [Counter].Restore.
	Mismatch Status = "mismatch"
)

// Result is what stands after Apply.
type Result struct {
	Status Status
	// Mark is the subject's mark now.
	Mark Mark
}

// Next decides about a write that [Check] accepted, from the subject's mark, nil when
// there is none.
func Next(have *Mark, w Write) Result {
	switch {
	case have == nil || have.Version < w.Version:
		return Result{Applied, w.mark()}
	case have.Version > w.Version:
		return Result{Stale, *have}
	case have.Action == w.Action && have.Fingerprint.Same(w.Fingerprint):
		return Result{Duplicate, *have}
	}
	return Result{Mismatch, *have}
}

func (w Write) mark() Mark {
	m := Mark{CounterID: w.CounterID, Subject: w.Subject, Version: w.Version, Action: w.Action, Fingerprint: w.Fingerprint, At: w.Now}
	if len(w.Value) > 0 {
		m.Value = bytes.Clone(w.Value)
	}
	return m
}

// Check fills what has a default and refuses what can never be written, NotDone with
// CodeInvalid. Apply calls it before anything else.
func Check(w Write) (Write, error) {
	if err := w.CounterID.Validate(); err != nil {
		return Write{}, err
	}
	switch {
	case w.Version < 1:
		return Write{}, store.Invalid("a version is 1 or more: it comes from a counter")
	case w.Action == "":
		return Write{}, store.Invalid("the write has no action")
	case len(w.Value) > MaxValueBytes:
		return Write{}, store.Invalid("the value is longer than 8 KiB")
	}
	if err := errors.Join(retryproof.CheckIDs("the subject or the action", w.Subject, w.Action), retryproof.CheckText("the fingerprint", string(w.Fingerprint))); err != nil {
		return Write{}, err
	}
	if w.Fingerprint == "" {
		w.Fingerprint = retryproof.FingerprintOf(retryproof.Text("value", string(w.Value)))
	}
	if w.Fingerprint.Version() == 0 {
		return Write{}, store.Invalid("the write's fingerprint is broken")
	}
	return w, nil
}

// Validate reports the first thing that is missing from the line, or too long in it.
func (l CounterID) Validate() error {
	switch "" {
	case l.Stream:
		return store.Invalid("the line has no stream")
	case l.Caller:
		return store.Invalid("the line has no caller")
	case l.Device:
		return store.Invalid("the line has no device")
	}
	return retryproof.CheckIDs("a part of the line", l.Stream, l.Caller, l.Device)
}
