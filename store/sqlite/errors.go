package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	driver "modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/internal/sqltable"
)

// redact replaces SQLite's message, which can contain row values, with its result code.
func redact(err error) error {
	if resultCode(err) == 0 {
		return err
	}
	return sqltable.Redact(fmt.Sprint("SQLite result code ", resultCode(err)), err)
}

// messages maps error text to SQLite result codes, for drivers other than modernc.org/sqlite, which
// have no common way to expose the code. SQLite does not localize its messages.
var messages = []struct {
	text string
	code int
}{
	{"UNIQUE constraint failed", sqlite3.SQLITE_CONSTRAINT_UNIQUE},
	{"constraint failed", sqlite3.SQLITE_CONSTRAINT},
	{"cannot store", sqlite3.SQLITE_CONSTRAINT},
	{"is locked", sqlite3.SQLITE_BUSY},
	{"readonly database", sqlite3.SQLITE_READONLY},
	{"disk is full", sqlite3.SQLITE_FULL},
}

// resultCode returns the extended result code of a non-nil error, or 0 if it has none.
func resultCode(err error) int {
	if e, ok := errors.AsType[*driver.Error](err); ok {
		return e.Code()
	}
	for _, m := range messages {
		if strings.Contains(err.Error(), m.text) {
			return m.code
		}
	}
	return 0
}

func primaryCode(err error) int { return resultCode(err) & 0xff }

// notDone converts an SQLite error to a store error that reports that nothing was written. Use it
// only for errors that occur before COMMIT.
func notDone(err error) error {
	if err == nil || retrytype.CodeOf(err) != "" || errors.Is(err, store.ErrRaced) {
		return err
	}
	if c := resultCode(err); c == sqlite3.SQLITE_CONSTRAINT_PRIMARYKEY || c == sqlite3.SQLITE_CONSTRAINT_UNIQUE {
		return store.ErrRaced
	}

	// SQLite has no result code for a missing table. This message holds no row values.
	if _, rest, ok := strings.Cut(err.Error(), "no such table: "); ok {
		table, _, _ := strings.Cut(rest, " ")
		cause := sqltable.Redact("no such table", err)
		return sqltable.Misconfigured("sqlite: cannot use "+table, sqltable.NoTableHint, cause)
	}

	code, message := classify(err)
	return retrytype.Reject(code, "sqlite: "+message, redact(err))
}

// classify returns the error code and message for a non-nil SQLite or database/sql error.
func classify(err error) (retrytype.Code, string) {
	switch primaryCode(err) {
	case sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED:
		return retrytype.CodeConflict, "the database is locked by another connection"
	case sqlite3.SQLITE_READONLY:
		return retrytype.CodeReadOnly, "the database is read-only"
	case sqlite3.SQLITE_FULL:
		return retrytype.CodeUnavailable, "the disk is full"
	case sqlite3.SQLITE_CANTOPEN:
		return retrytype.CodeUnavailable, "cannot open the database file; its directory must exist and be writable"
	case sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_CORRUPT:
		return retrytype.CodePermanent, "the database file is corrupt or not an SQLite database"
	case sqlite3.SQLITE_CONSTRAINT, sqlite3.SQLITE_MISMATCH, sqlite3.SQLITE_TOOBIG, sqlite3.SQLITE_RANGE:
		return retrytype.CodeInvalid, "a value is not valid for its column"
	}

	switch {
	case errors.Is(err, sql.ErrTxDone):
		return retrytype.CodeInvalid, "transaction has already ended"
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return retrytype.CodeUnavailable, "the call was canceled before anything was written"
	}
	return retrytype.CodeUnavailable, "database unavailable; nothing was written"
}

// classifyCommitError classifies an error of COMMIT. Only some result codes prove that nothing was
// committed; after an I/O error, for example, the data may be on disk.
func classifyCommitError(err error) error {
	if err == nil {
		return nil
	}

	switch primaryCode(err) {
	case sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_FULL, sqlite3.SQLITE_READONLY:
		return notDone(err)
	case sqlite3.SQLITE_CONSTRAINT:
		const message = "sqlite: a deferred constraint rejected the commit"
		return retrytype.Reject(retrytype.CodePermanent, message, redact(err))
	}
	return store.Unconfirmed(redact(err))
}

// IsFault reports whether err, from one of the application's statements, means that the database
// failed. It returns false if the database only rejected the data, as in a constraint violation. The
// client uses it to classify the errors of Operation.Prepare.
func (*Store) IsFault(err error) bool {
	// Recognize only the errors of modernc.org/sqlite. For other drivers, classify matches the error's
	// text, so it would mistake an application's own error, such as "the card is locked", for a fault.
	if _, ok := errors.AsType[*driver.Error](err); !ok {
		return false
	}
	code, _ := classify(err)
	return code != retrytype.CodeInvalid
}
