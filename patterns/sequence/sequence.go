// Package sequence prevents a delayed request from overwriting a newer one. Each device numbers its
// actions with a counter, and the server keeps a high-water mark, the highest number applied, for
// each subject (the object being changed). Writes that set absolute state are already idempotent;
// this package adds ordering.
//
// Make the application's own write in the transaction of [Records.Apply], and only if the status is
// [Applied]. For a whole program, see
// https://github.com/retryproof/retryproof/blob/main/docs/library/versioned-writes.md.
//
// Guarantees:
//   - A write is applied, by compare-and-set, only if its number, called its version, is higher
//     than the subject's mark.
//   - A duplicate of a device's latest write to a subject, or an older write, changes nothing. Both
//     get that latest write, which another device may have overwritten in the application's table.
//   - Reusing the latest version with different content is rejected.
//   - Marks never expire. An app that lost its local records can get its last accepted action from
//     [Records.Last] or, if that action later failed, earlier ones from [Records.Recent].
//
// Limitations: writes from different devices are not ordered. The original result of an older
// write is not stored. To replay it, call Apply inside retryproof.Once, so that the mark and the
// stored result commit together.
//
// Never order writes by device timestamps: users, carriers and time daemons change those clocks.
// Times are stored for information only.
//
// Crash points: before the commit nothing has changed, and the action is retried with the same
// version. After it, a retry is a duplicate. A device that crashes after taking a number leaves a
// harmless gap.
//
// Like the API for driver authors, this package may change in a minor release.
package sequence

import (
	"bytes"
	"errors"
	"time"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// MaxValueBytes is the maximum size of [Write.Value]. It is small because the latest value of each
// object (Write.Subject) is stored forever.
const MaxValueBytes = 8 << 10

// CounterID identifies a version counter. There is one counter for each combination of
// authenticated caller, device and kind of action.
type CounterID struct {
	// Stream is the kind of action being numbered, such as "likes".
	Stream string
	// Caller is the authenticated caller. Never take it from unverified request data.
	Caller string
	// Device identifies the app installation or event producer. Independent counters must use
	// different values.
	Device string
}

// Write is one numbered change that a device makes to an object. Its Value must be the object's
// complete resulting state, never a delta.
type Write struct {
	CounterID

	// Subject identifies the object being changed. A write's version is compared only with earlier
	// writes to the same subject, although subjects share a counter. It may be empty; if all writes
	// use one subject, any write older than the newest is stale.
	Subject string

	// Version is the number from [Counter.Next], at least 1.
	Version int64

	// Action is the ID of the device's action, such as an operation ID. It must be the same on
	// every retry. It is not treated as a secret.
	Action string

	// Fingerprint identifies the action's content. Defaults to the fingerprint of Value.
	Fingerprint retrytype.Fingerprint

	// Value is the changed object's new state, or the action's result. It is returned to retries and
	// must be at most MaxValueBytes.
	Value []byte

	// Now is the time of the write, stored as Mark.At for information. It does not affect ordering.
	Now time.Time
}

// Mark is a high-water mark: the write with the highest version that was applied to a subject, the
// object being changed. Writes with a lower version are not applied.
type Mark struct {
	CounterID
	Subject     string
	Version     int64
	Action      string
	Fingerprint retrytype.Fingerprint
	// Value is the state or result that the write stored, or nil if Write.Value was empty.
	Value []byte
	// At is the time that was passed as Write.Now. It does not affect ordering.
	At time.Time
}

// Status is the outcome of a [Write], decided by comparing it with the latest stored one. Only
// Applied changes the stored state.
type Status string

const (
	// Applied is the status of a write that this call stored.
	Applied Status = "applied"
	// Duplicate is the status of a write that was already stored. Result.Mark holds it.
	Duplicate Status = "duplicate"
	// Stale is the status of a write that was ignored, because a newer one was already applied.
	// Result.Mark holds the newer one.
	Stale Status = "stale"
	// Mismatch is the status of a write that was ignored, because the latest stored one has the
	// same version but a different action or fingerprint: the device has reused a version number.
	// [Counter.Restore] repairs its counter.
	Mismatch Status = "mismatch"
)

// Result is the outcome of [Records.Apply].
type Result struct {
	Status Status
	// Mark is this device's latest write to the object named by Write.Subject: the one just applied, or
	// the one that was already stored.
	Mark Mark
}

// next computes the result of applying w. current is the latest write to the same object
// (w.Subject), or nil. next stores nothing. w must have passed checkWrite.
func next(current *Mark, w Write) Result {
	switch {
	case current == nil || current.Version < w.Version:
		return Result{Applied, w.mark()}
	case current.Version > w.Version:
		return Result{Stale, *current}
	case current.Action == w.Action && current.Fingerprint.Same(w.Fingerprint):
		return Result{Duplicate, *current}
	}
	return Result{Mismatch, *current}
}

func (w Write) mark() Mark {
	m := Mark{
		CounterID:   w.CounterID,
		Subject:     w.Subject,
		Version:     w.Version,
		Action:      w.Action,
		Fingerprint: w.Fingerprint,
		At:          w.Now,
	}
	if len(w.Value) > 0 {
		m.Value = bytes.Clone(w.Value)
	}
	return m
}

// checkWrite validates w and applies defaults. Its errors have CodeInvalid and the outcome NotDone (no
// effect). [Records.Apply] calls it first.
func checkWrite(w Write) (Write, error) {
	if err := w.CounterID.validate(); err != nil {
		return Write{}, err
	}

	switch {
	case w.Version < 1:
		return Write{}, store.Invalid("sequence: Write.Version must be at least 1; " +
			"set it to the number returned by Counter.Next, which numbers a device's writes in order")
	case w.Action == "":
		return Write{}, store.Invalid("sequence: Write.Action is required")
	case len(w.Value) > MaxValueBytes:
		return Write{}, store.Invalid("sequence: Write.Value exceeds 8 KiB")
	}

	err := errors.Join(
		retrytype.CheckIDs("sequence: Write.Subject or Write.Action", w.Subject, w.Action),
		retrytype.CheckText("sequence: Write.Fingerprint", string(w.Fingerprint)),
	)
	if err != nil {
		return Write{}, err
	}
	if w.Fingerprint == "" {
		w.Fingerprint = retrytype.FingerprintOf(retrytype.Text("value", string(w.Value)))
	}
	if w.Fingerprint.Version() == 0 {
		return Write{}, store.Invalid("sequence: Write.Fingerprint is malformed; use retrytype.FingerprintOf")
	}
	return w, nil
}

// validate returns an error if a field is empty or too long.
func (id CounterID) validate() error {
	switch {
	case id.Stream == "":
		return store.Invalid("sequence: CounterID.Stream is required")
	case id.Caller == "":
		return store.Invalid("sequence: CounterID.Caller is required")
	case id.Device == "":
		return store.Invalid("sequence: CounterID.Device is required")
	}
	return retrytype.CheckIDs("sequence: a field of CounterID", id.Stream, id.Caller, id.Device)
}
