package postgres

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// errReplica is how a connection to a server in recovery is refused.
var errReplica = &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeReadOnly,
	Message: "the server is a read replica", Hint: "give the primary's address, or promote it if the primary is gone for good"}

// errReplaced is how a primary is refused after another was promoted.
var errReplaced = &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeReadOnly,
	Message: "the server is a primary that was replaced", Hint: "another of the hosts was promoted since: make this one its standby"}

// stateError is what drivers' errors with an SQLSTATE have in common, even when
// another driver wraps them.
type stateError interface {
	error
	SQLState() string
}

func sqlState(err error) string {
	var e stateError
	if errors.As(err, &e) {
		return e.SQLState()
	}
	return ""
}

// failedSQL hides the server's message, which can quote values; errors.As still
// finds the driver's error.
type failedSQL struct {
	state, message string
	cause          error
}

func (f failedSQL) Error() string { return "SQLSTATE " + f.state + f.message }
func (f failedSQL) Unwrap() error { return f.cause }

func redactError(err error) error {
	if state := sqlState(err); state != "" {
		return failedSQL{state: state, cause: err}
	}
	return err
}

// withServerMessage shows the server's message after all, of statements that carry nobody's values:
// those that connect and migrate.
func withServerMessage(err error) error {
	var known *retryproof.Error
	var server *pgconn.PgError
	if !errors.As(err, &known) || !errors.As(err, &server) {
		return err
	}
	e := *known
	e.Err = failedSQL{server.Code, ": " + server.Message, known.Err}
	switch {
	case e.Hint != "":
	case server.Code == "3F000":
		e.Hint = "no schema of the search_path exists: CREATE SCHEMA first, or correct the search_path"
	case server.Code == "42501":
		e.Hint = "run retryproof migrate --store URL up as a role that may create tables, and give this one its rights"
	}
	return &e
}

// missing are hints for what a program's setup lacks.
var missing = map[string]string{
	"42P01": "add the Tables() of each package that you use to Config.Tables, and set Migrate",
	"42501": "GRANT the role USAGE on the schema, and SELECT, INSERT, UPDATE and DELETE on its tables",
}

// withNames shows the server's message, which in this class of errors names tables and no values.
func withNames(err error) error {
	var server *pgconn.PgError
	if errors.As(err, &server) {
		return failedSQL{server.Code, ": " + server.Message, err}
	}
	return redactError(err)
}

// notDone classifies an error of a transaction whose COMMIT was not sent: whatever
// happened, the server rolled it back.
func notDone(err error) error {
	if err == nil {
		return nil
	}
	var known *retryproof.Error
	if errors.As(err, &known) {
		return known
	}
	code, message := retryproof.CodeUnavailable, "the database operation failed; nothing was written"
	state := sqlState(err)
	if hint := missing[state]; hint != "" {
		return &retryproof.Error{Outcome: retryproof.NotDone, Code: code, Message: message, Hint: hint, Err: withNames(err)}
	}
	switch {
	case errors.Is(err, store.ErrRaced), state == "23505", state == "22012": // the row is there; see forms.check
		return store.ErrRaced
	case state == "22P02":
		return errReplica
	case state == "25006":
		code, message = retryproof.CodeReadOnly, "the database is read-only"
	case state == "25P02":
		code, message = retryproof.CodeInvalid, "the transaction had failed before"
	case state == "40001", state == "40P01", state == "55P03":
		code, message = retryproof.CodeConflict, "another transaction holds the lock or was faster"
	case strings.HasPrefix(state, "22"), strings.HasPrefix(state, "23"):
		code, message = retryproof.CodeInvalid, "a value does not fit its column"
	case state == "54000": // an index holds rows of about 2,700 bytes
		code, message = retryproof.CodeInvalid, "a value is too long for an index"
	case state == "53100":
		message = "the database's disk is full"
	case errors.Is(err, pgx.ErrTxClosed), errors.Is(err, sql.ErrTxDone):
		code, message = retryproof.CodeInvalid, "the transaction is finished"
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		message = "the caller stopped waiting before anything was written"
	}
	return retryproof.Reject(code, message, redactError(err))
}

// classifyCommitError classifies an error of a COMMIT, or of a statement that commits by itself.
// The server's own ERROR means that it rolled back; without an answer, or with one
// that says that the connection ended, nobody knows.
func classifyCommitError(err error) error {
	if _, known := errors.AsType[*retryproof.Error](err); err == nil || known || pgconn.SafeToRetry(err) || rolledBack(err) {
		return notDone(err)
	}
	return &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown,
		Message: "the answer to COMMIT was lost", Hint: "read it back", Err: redactError(err)}
}

// committed classifies an error of a COMMIT of your own rows, whose constraints the server may check
// only then.
func committed(err error) error {
	if err != nil && (errors.Is(err, pgx.ErrTxCommitRollback) || rolledBack(err)) {
		return retryproof.Reject(retryproof.CodeConflict, "the database refused to commit and rolled back", redactError(err))
	}
	return classifyCommitError(err)
}

// rolledBack reports whether the server said that it did not commit. FATAL, and the
// classes 08, 57P and 40003, end the connection: a pooler says 08P01 when the
// server's connection was lost in the middle.
func rolledBack(err error) bool {
	var e *pgconn.PgError
	if !errors.As(err, &e) {
		return false
	}
	severity := cmp.Or(e.SeverityUnlocalized, e.Severity)
	return severity == "ERROR" && !strings.HasPrefix(e.Code, "08") && !strings.HasPrefix(e.Code, "57P") && e.Code != "40003"
}
