// Package store is the seam between concepts, which are packages like effect, outbox and saga, and
// databases. A concept declares its tables ([NewTable]) and writes each of its operations once, as
// a decision over a [Tx]: read these rows, decide, write those. A driver ([DB]) knows tables, keys
// and rows, and nothing of what they mean. So every concept runs on every database.
//
// Who writes a driver needs [DB], [Run] and the errors [Conflict], [Unavailable], [Unconfirmed],
// [Invalid] and [Overflow]; docs/guides/store.md builds one step by step. [Batch], [Guesser] and
// [Recent] are for package group, which lets callers share a commit.
//
// What a driver promises, and package storetest judges:
//
//   - atomicity: what a decision changed is written whole or not at all;
//   - conditions: when it is written, every row that the decision read is still as it was read,
//     also those that it left unchanged, and every row that it inserts was absent;
//   - conflict: who meets another's lock or a faster write is told so, NotDone with
//     [retryproof.CodeConflict], or decides again;
//   - order: [DB.List] follows the bytes of texts and the size of numbers, and along a table's
//     own key it shows all that was committed before it began;
//   - limits: a text that is no UTF-8 or holds a NUL byte is refused by the seam, and no row has
//     it; a number has 64 bits, and a sum that needs more is refused;
//   - honesty: an error is NotDone only when certainly nothing was written and nothing will be.
package store

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/core"
)

// DB is a database, or a transaction of somebody's in one. Errors are *retryproof.Error.
type DB interface {
	// Update runs a decision and writes what it changed, all or nothing; see Op.
	Update(ctx context.Context, op Op) error
	// Read gives rows as they were at one moment, in the order of the keys, without locks.
	// What is absent is nil.
	Read(ctx context.Context, keys ...Key) ([]Row, error)
	// List gives rows in the order of an index. Along the table's own key the list is exact.
	// Along another index it may lag, and so proves no absence.
	List(ctx context.Context, l List) ([]Row, error)
	// ID is random, and kept in the database since its tables were made: what leaves the database
	// is named after it, so that no other's can be taken for it.
	ID() core.InstallationID
}

// Op is one operation.
type Op struct {
	// Name identifies the kind of update in traces and logs, such as "outbox.finish". Optional.
	Name string
	// Deferred allows a driver, inside [Transactor.Transact], to send the writes together with
	// COMMIT. If one of them then fails its condition, Transact rolls back with CodeConflict.
	Deferred bool
	// Reads are rows that Decide will ask for. It may ask for others, which costs a round trip.
	Reads []Key
	// Decide reads and changes rows through the Tx. It has no effect but that: it may be called
	// again with what is there by then, and only its last run counts, when Update returns nil.
	// Its error is returned as it is, and nothing is written.
	Decide func(*Tx) error
	// Now is the time of the operation, for Tx.Stamp. Defaults to the time of the last
	// operation that had one.
	Now time.Time
	// Wait is how long to wait for a lock that another holds. Defaults to the driver's limit.
	Wait time.Duration
}

// List asks for rows in the order of an index.
type List struct {
	Table *Schema
	// Index names one of Table.Indexes. Defaults to the table's own key.
	Index string
	// Prefix are values that the first columns of the order must have. Defaults to none.
	Prefix []Value
	// After is the position to continue behind: values of the first columns of the order, with
	// Prefix at their beginning. All rows that begin so are passed over. Defaults to the start.
	After []Value
	// Limit is how many rows at most; a driver is asked for one at least.
	Limit int
}

// UpdateResult is Update for a decision with a result. It is safe when the caller stops waiting before
// the decision ends.
func UpdateResult[T any](ctx context.Context, db DB, now time.Time, decide func(*Tx) (T, error), reads ...Key) (T, error) {
	result := new(T)
	err := db.Update(ctx, Op{Now: now, Reads: reads, Decide: func(tx *Tx) (err error) {
		*result, err = decide(tx)
		return err
	}})
	if err != nil {
		var none T
		return none, err
	}
	return *result, nil
}

// Conflict is the error of who met another's lock or a faster write: nothing was written, and
// trying again may help.
func Conflict(cause error) error {
	return core.Reject(core.CodeConflict, "another transaction holds the row or was faster", cause)
}

// Unavailable is the error of an operation that the database did not take.
func Unavailable(cause error) error {
	return core.Reject(core.CodeUnavailable, "the database operation failed; nothing was written", cause)
}

// Unconfirmed is the error of a COMMIT without an answer: it may still land.
func Unconfirmed(cause error) error {
	return &core.Error{Outcome: core.Unknown, Code: core.CodeUnknown, Err: cause,
		Message: "COMMIT was not answered", Hint: "ask again with the same arguments"}
}

// ErrEnded is in the error that Ended makes.
var ErrEnded = errors.New("it has ended the transaction itself")

// Ended is the error of a function under Transact that ended the transaction itself, and then failed
// with cause: what it wrote before may be there.
func Ended(cause error) error {
	return &core.Error{Outcome: core.Unknown, Code: core.CodeUnknown,
		Message: "what the handler wrote may be there, since it has ended the transaction itself",
		Hint:    "return nil to commit or an error to roll back, and call neither Commit nor Rollback", Err: errors.Join(ErrEnded, cause)}
}

// Invalid is the error of what can never be written.
func Invalid(message string) error { return core.Reject(core.CodeInvalid, message, nil) }

// TooLarge is the error of what no transaction of the database can hold; nothing was written. Parts of
// it may fit: see InParts.
func TooLarge(message string) error { return core.Reject(core.CodeTooLarge, message, nil) }

// Overflow is the error of a sum that needs more than 64 bits.
func Overflow() error { return Invalid("a sum does not fit into 64 bits") }
