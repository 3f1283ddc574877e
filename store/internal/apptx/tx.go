// Package apptx implements store.Transactor for SQL drivers.
//
// The application never holds the real transaction. Its statements go through a [Scope], which lets
// this package postpone Commit, turn Begin into a savepoint, send deferred writes before a savepoint
// is set, and notice conflicts that the application does not report.
package apptx

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/store"
)

// Conn is a driver's open transaction. Its methods are never called concurrently.
type Conn interface {
	Rows

	// Exec runs a statement and returns the database's error unchanged.
	Exec(ctx context.Context, statement string) error

	// Write applies sorted writes without a savepoint.
	Write(ctx context.Context, writes []store.Write) error

	// Commit applies sorted writes and commits.
	Commit(ctx context.Context, writes []store.Write) error

	// Rollback rolls back, even if ctx is canceled, and then reads the sorted keys.
	Rollback(ctx context.Context, keys []store.Key) ([]store.Row, error)

	// Check returns an error if the database is no longer in the transaction. afterError is true
	// if a statement has failed since the last call.
	Check(ctx context.Context, afterError bool) error

	// AsStoreRole runs f under the role that the store was opened with.
	AsStoreRole(ctx context.Context, f func() error) error
}

// Config describes a transaction that has begun.
type Config struct {
	Conn      Conn
	Instance  *store.Instance
	Isolation store.Isolation
	Now       time.Time

	// Keys and Rows are the sorted TxOptions.Reads and their rows.
	Keys []store.Key
	Rows []store.Row

	// Stale is true if Rows were read before the transaction began.
	Stale bool

	// HiddenRoles is shared by a store's transactions. It is set once the application has switched
	// roles in a way that statement text does not reveal, such as inside an SQL function. It is nil
	// for a database without roles.
	HiddenRoles *atomic.Bool

	// Intercept, if set, wraps each application statement and takes over the job of rejecting those
	// that end the transaction. It is for databases whose syntax differs from PostgreSQL's.
	Intercept func(ctx context.Context, statement string, run func() error) error
}

// ErrClosed is returned for a call on a transaction or savepoint that has ended.
var ErrClosed = misuse(
	"store: transaction has already ended",
	"work that outlives a handler needs a context that is not derived from the handler's",
)

// ErrForeign is returned by a pool for a transaction that it cannot join.
var ErrForeign = misuse(
	"store: the context carries a different type of transaction",
	"use the Pool of the store that began the transaction",
)

func misuse(message, hint string) error {
	return &core.Error{Outcome: core.NotDone, Code: core.CodePermanent, Message: message, Hint: hint}
}

// Aborted reports that the application left its transaction unable to commit.
func Aborted(reason string) error {
	return core.Reject(core.CodePermanent, "store: "+reason, store.ErrAborted)
}

// SQLState returns the SQLSTATE code in err's chain, or "". It supports pgx and lib/pq.
func SQLState(err error) string {
	type stateError interface {
		error
		SQLState() string
	}
	if e, ok := errors.AsType[stateError](err); ok {
		return e.SQLState()
	}
	return ""
}

// IsConflict reports whether err is a serialization failure or a deadlock.
func IsConflict(err error) bool {
	state := SQLState(err)
	return state == "40001" || state == "40P01"
}

// transaction is the state shared by a root Scope and its savepoints.
type transaction struct {
	Config

	// mutex guards Conn and the fields below. It is a channel so that waiting can be canceled.
	mutex chan struct{}

	scopes     []*Scope // open scopes, root first; empty once the transaction has ended
	savepoints int      // number created, for unique names
	failure    error    // if set, the transaction must roll back
	conflicted bool     // a statement hit a serialization failure or deadlock
	unchecked  bool     // a statement failed since the last Conn.Check
	roleSet    bool     // the application may have switched roles
	untracked  bool     // the application may have set savepoints of its own

	deferred   []store.Write
	prefetched map[store.Key]store.Row
	existing   map[store.Key]bool // rows known to exist, whose insert must not be deferred
}

// Run calls f with the root scope, then commits or rolls back. It also rolls back if f panics.
func Run(ctx context.Context, config Config, f func(*Scope) error) (err error) {
	t := &transaction{
		Config:  config,
		mutex:   make(chan struct{}, 1),
		roleSet: config.HiddenRoles != nil && config.HiddenRoles.Load(),
	}
	root := &Scope{tx: t}
	t.scopes = []*Scope{root}
	t.prefetch()

	defer func() {
		t.mutex <- struct{}{}
		defer t.unlock()

		err = t.finish(ctx, err)
		t.scopes = nil
	}()

	err = store.ErrAborted // Remains set if f panics.
	return f(root)
}

// finish ends the transaction. err is the result of the application's function.
func (t *transaction) finish(ctx context.Context, err error) error {
	t.check(ctx)
	if errors.Is(t.failure, store.ErrEnded) {
		_, _ = t.Conn.Rollback(ctx, nil)
		return store.Ended(err)
	}

	if err == nil {
		if err = t.commit(ctx); err == nil {
			return nil
		}
	}
	if core.CodeOf(err) == core.CodeUnknown {
		_, _ = t.Conn.Rollback(ctx, nil)
		return err
	}

	// A duplicate may have committed between the prefetch and BEGIN. The application then saw its
	// writes but not its idempotency key, so an error such as "already exists" must not be reported.
	var keys []store.Key
	if t.Stale {
		keys = t.Keys
	}
	rows, readErr := t.Conn.Rollback(ctx, keys)
	if t.Stale && readErr == nil && !slices.EqualFunc(rows, t.Rows, slices.Equal) {
		return store.Conflict(store.ErrRaced)
	}

	conflict := t.conflicted || IsConflict(err) || core.CodeOf(t.failure) == core.CodeConflict
	if conflict && core.CodeOf(err) != core.CodeConflict {
		return store.Conflict(err)
	}
	return err
}

func (t *transaction) commit(ctx context.Context) error {
	switch {
	case t.failure != nil:
		return t.failure
	case ctx.Err() != nil:
		return store.Unavailable(context.Cause(ctx))
	case len(t.scopes) > 1:
		return Aborted("a nested transaction was neither committed nor rolled back")
	}

	// COMMIT itself keeps the application's role, because it runs deferred triggers.
	if t.roleSet {
		if err := t.flush(ctx); err != nil {
			return err
		}
	}
	return t.detectRole(raceToConflict(t.Conn.Commit(ctx, t.takeDeferred())))
}

func (t *transaction) unlock() { <-t.mutex }

// fail dooms the transaction if err is not nil, and returns err.
func (t *transaction) fail(err error) error {
	if t.failure == nil || errors.Is(err, store.ErrEnded) {
		t.failure = err
	}
	return err
}

// check keeps statements from running in autocommit mode after the transaction was lost.
func (t *transaction) check(ctx context.Context) {
	_ = t.fail(t.Conn.Check(ctx, t.unchecked))
	t.unchecked = false
}

// observe records the result of a statement and returns it.
func (t *transaction) observe(err error) error {
	if err != nil {
		t.unchecked = true
		t.conflicted = t.conflicted || IsConflict(err)
	}
	return err
}

// asStoreRole runs the store's statements with the store's privileges. Switching roles costs round
// trips, so it is skipped unless the application may have switched.
func (t *transaction) asStoreRole(ctx context.Context, f func() error) error {
	if t.roleSet {
		return t.Conn.AsStoreRole(ctx, f)
	}
	return t.detectRole(f())
}

// detectRole turns an unexpected permission error into a conflict, and makes the retry and all
// later transactions switch roles.
func (t *transaction) detectRole(err error) error {
	const insufficientPrivilege = "42501"
	if t.roleSet || t.HiddenRoles == nil || SQLState(err) != insufficientPrivilege {
		return err
	}

	t.HiddenRoles.Store(true)
	return t.fail(store.Conflict(err))
}

func raceToConflict(err error) error {
	if errors.Is(err, store.ErrRaced) && core.CodeOf(err) == "" {
		return store.Conflict(err)
	}
	return err
}
