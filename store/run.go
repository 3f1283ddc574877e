package store

import (
	"context"
	"errors"
	"slices"

	"github.com/retryproof/retryproof/retrytype"
)

const (
	maxAttempts = 4   // most attempts that Run makes at an update that fails with ErrRaced
	maxReruns   = 100 // limit on Op.Decide calls per attempt; each read of an unfetched row restarts it
)

// Session is one attempt at an update: a database transaction, or a savepoint in the application's
// transaction. Drivers implement it for [Run].
type Session interface {
	// Read returns one row per key, nil if absent, and locks the rows or records their versions.
	// The keys are sorted and unique.
	Read(ctx context.Context, keys []Key) ([]Row, error)

	// Write applies the writes in order and commits. It ends the session even if it fails. If an
	// inserted row exists or a row that was read has changed, it writes nothing and returns ErrRaced.
	Write(ctx context.Context, writes []Write) error

	// Abort ends the session without writing.
	Abort(ctx context.Context)
}

// skipper is a [Session] that implements [Op.SkipLocked], as with FOR UPDATE SKIP LOCKED.
type skipper interface {
	ReadUnlocked(ctx context.Context, keys []Key) ([]Row, error)
}

// lister is a [Session] that implements [Op.Lists]. ReadAndList is like Read, and then runs the queries.
type lister interface {
	ReadAndList(ctx context.Context, keys []Key, lists []List) (rows []Row, listed [][]Row, _ error)
}

// ErrRaced is returned by a [Session] that wrote nothing because a concurrent transaction changed a
// row that it read or inserted the same key. [Run] retries the update.
var ErrRaced = errors.New("store: row was changed concurrently")

// raced reports whether err is an [ErrRaced] that is safe to retry. An error with CodeUnknown is
// not, even if it wraps ErrRaced: a resent commit may have conflicted with its own first attempt,
// which succeeded.
func raced(err error) bool {
	return errors.Is(err, ErrRaced) && retrytype.CodeOf(err) != retrytype.CodeUnknown
}

// Run implements [DB.Update] for a driver: it opens a [Session] with begin, fetches the rows that
// op.Decide reads, and commits its writes. After [ErrRaced] it starts over with a new session, for
// at most four attempts. See the package documentation for details.
func Run(ctx context.Context, instance *Instance, op Op, begin func(context.Context) (Session, error)) error {
	for attempt := range maxAttempts {
		s, err := begin(ctx)
		if err != nil {
			return err
		}

		tx := newTx(instance)
		if s, ok := s.(borrower); ok {
			tx.reusesRows = true
			s.BorrowRows(tx.newRow)
		}

		// Only the first attempt assumes that rows are absent: a wrong guess may be why it raced.
		tx.assumeAbsent = attempt == 0
		err = tx.run(ctx, s, op)
		if !raced(err) {
			if !tx.retained {
				tx.recycle()
			}
			return err
		}

		// The next attempt fetches everything that this one touched.
		op.Reads = slices.Clip(op.Reads)
		for _, c := range tx.cells {
			op.Reads = append(op.Reads, c.key)
		}
	}
	return Conflict(ErrRaced)
}

// run makes one attempt at op in the session s. It fetches op.Reads and calls op.Decide, and
// repeats both for as long as Decide needs rows that have not been fetched (misses). It then
// commits the buffered writes. The session is aborted on every path that does not write.
func (tx *Tx) run(ctx context.Context, s Session, op Op) error {
	open := true
	defer func() {
		if open { // Also reached when Decide panics.
			s.Abort(ctx)
		}
	}()

	misses := readMiss(op.Reads)

	// With SkipLocked, first fetch op.Reads without waiting for locks. A row that another transaction
	// has locked is cached as absent, so the loop below does not fetch it again and wait for it.
	if s, ok := s.(skipper); ok && op.SkipLocked {
		if err := tx.read(ctx, s.ReadUnlocked, misses); err != nil {
			return err
		}
	}

	if s, ok := s.(lister); ok && len(op.Lists) > 0 {
		if err := tx.readAndList(ctx, s, misses, op.Lists); err != nil {
			return err
		}
	}

	for range maxReruns {
		err := tx.read(ctx, s.Read, misses)
		if err != nil {
			return err
		}
		misses, err = tx.try(op)
		if misses != nil {
			continue
		}
		if err != nil {
			return err
		}

		writes := tx.writes()
		if len(writes) == 0 {
			return nil
		}
		open = false // Write ends the session even if it fails.
		return s.Write(ctx, writes)
	}
	return Invalid("store: Op.Decide fetched too many rows one at a time; " +
		"add their keys to Op.Reads to fetch them together")
}

// read fetches and caches the rows of keys that are not cached yet, or only assumed to be absent.
func (tx *Tx) read(ctx context.Context, fetch func(context.Context, []Key) ([]Row, error), keys []Key) error {
	if tx.reusesRows {
		tx.keys = append(tx.keys[:0], keys...)
		keys = tx.keys
	} else {
		keys = slices.Clone(keys)
	}

	keys = slices.DeleteFunc(sortKeys(keys), func(k Key) bool {
		c := tx.lookup(&k)
		return c != nil && c.known && !c.assumed
	})
	if len(keys) == 0 {
		return nil
	}
	rows, err := fetch(ctx, keys)
	if err != nil {
		return err
	}
	for i, k := range keys {
		tx.found(k, rows[i])
	}
	return nil
}

// readAndList is like [Tx.read], and also stores the results of lists for [Tx.Listed].
func (tx *Tx) readAndList(ctx context.Context, s lister, keys []Key, lists []List) error {
	fetch := func(ctx context.Context, keys []Key) (rows []Row, err error) {
		rows, tx.listed, err = s.ReadAndList(ctx, keys, lists)
		return rows, err
	}
	return tx.read(ctx, fetch, keys)
}

// SortedKeys returns keys in locking order, without duplicates and without keys that cannot be
// stored.
func SortedKeys(keys []Key) []Key { return sortKeys(slices.Clone(keys)) }

// sortKeys is [SortedKeys] in place.
func sortKeys(keys []Key) []Key {
	sorted := slices.DeleteFunc(keys, func(k Key) bool { return !k.valid() })
	slices.SortFunc(sorted, CompareKeys)
	return slices.Compact(sorted)
}

// ReadSorted helps a driver implement [DB.Read]. It calls read with the [SortedKeys], and returns
// the rows in the original order of keys.
func ReadSorted(keys []Key, read func([]Key) ([]Row, error)) ([]Row, error) {
	sorted := SortedKeys(keys)
	if len(sorted) == 0 {
		return make([]Row, len(keys)), nil
	}
	rows, err := read(sorted)
	if err != nil {
		return nil, err
	}
	out := make([]Row, len(keys))
	for i, k := range keys {
		if j, found := slices.BinarySearchFunc(sorted, k, CompareKeys); found {
			out[i] = rows[j]
		}
	}
	return out, nil
}
