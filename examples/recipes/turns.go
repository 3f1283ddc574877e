package recipes

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
)

const maxRunning = 2 // for each customer

// Turns runs at most maxRunning requests of each customer, in all replicas together. A request is started for
// the far future, and rescheduled when its turn comes. The customer is the Caller of its scope.
type Turns struct {
	Client *retryproof.Client[*sql.Tx]
	Model  func(ctx context.Context, prompt string) (string, error) // a second call must be harmless
	Now    func() time.Time

	// Request is for Wait and GiveUp. Define sets it.
	Request *retryproof.Runner[*sql.Tx, string, string, string]
}

// Define registers the operation. Call it at start-up.
func (t *Turns) Define() (err error) {
	t.Request, err = retryproof.Define(t.Client, "turn", retryproof.Operation[*sql.Tx, string, string, string]{
		Call:    func(ctx context.Context, _, prompt string) (string, error) { return t.Model(ctx, prompt) },
		Repeat:  retryproof.Freely(3),
		Timeout: time.Minute,
		Commit: func(ctx context.Context, tx *sql.Tx, _, answer string) (string, error) {
			return answer, t.end(ctx, tx)
		},
		Abort: func(ctx context.Context, tx *sql.Tx, _ string, _ *retryproof.Failure) error {
			return t.end(ctx, tx)
		},
	})
	return err
}

// Start adds a request to its customer's line. A repeat does nothing, or returns retryproof.ErrAlreadyFailed.
func (t *Turns) Start(ctx context.Context, tx *sql.Tx, scope retryproof.Scope, prompt string) error {
	started, err := t.Request.Start(ctx, tx, scope, prompt, retryproof.At(t.Now().AddDate(1, 0, 0)))
	if err != nil || started.Duplicate {
		return err
	}

	position, err := lockLine(ctx, tx, scope.Caller)
	if err != nil {
		return err
	}
	const insert = `INSERT INTO turns (account, request, position) VALUES ($1, $2, $3)`
	if _, err := tx.ExecContext(ctx, insert, scope.Caller, string(scope.Key), position); err != nil {
		return err
	}
	return t.admitNext(ctx, tx, scope.Caller)
}

// end gives up the turn of the request whose Commit or Abort is running.
func (t *Turns) end(ctx context.Context, tx *sql.Tx) error {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	scope := attempt.Scope
	if _, err := lockLine(ctx, tx, scope.Caller); err != nil {
		return err
	}

	const remove = `DELETE FROM turns WHERE account = $1 AND request = $2`
	if _, err := tx.ExecContext(ctx, remove, scope.Caller, string(scope.Key)); err != nil {
		return err
	}
	return t.admitNext(ctx, tx, scope.Caller)
}

// lockLine makes the customer's other transactions wait for tx, and returns a position at the end of the line.
func lockLine(ctx context.Context, tx *sql.Tx, account string) (position int64, err error) {
	const next = `INSERT INTO turn_counters VALUES ($1, 1)
		ON CONFLICT (account) DO UPDATE SET last = turn_counters.last + 1 RETURNING last`
	err = tx.QueryRowContext(ctx, next, account).Scan(&position)
	return position, err
}

// admitNext releases the request that has moved to the front of the line, if there is one.
func (t *Turns) admitNext(ctx context.Context, tx *sql.Tx, account string) error {
	const admit = `UPDATE turns SET running = true WHERE account = $1 AND NOT running
		AND request IN (SELECT request FROM turns WHERE account = $1 ORDER BY position LIMIT $2) RETURNING request`
	var key retryproof.Key
	err := tx.QueryRowContext(ctx, admit, account, maxRunning).Scan(&key)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}

	err = t.Request.Reschedule(ctx, tx, retryproof.Scope{Caller: account, Key: key})
	if retrytype.CodeOf(err) == retrytype.CodeStateChanged {
		return nil // it was just stopped, or an operator has forced it; its end passes the turn on
	}
	return err
}
