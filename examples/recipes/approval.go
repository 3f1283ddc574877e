package recipes

import (
	"context"
	"database/sql"
	"time"

	"github.com/retryproof/retryproof"
)

const approveWithin = 48 * time.Hour

// Approvals calls Tool only for a request that has been approved. The request sleeps until its deadline, and an
// approval wakes it. If anything else does, it fails with the code "not-approved".
type Approvals struct {
	Client *retryproof.Client[*sql.Tx]
	DB     *sql.DB
	Tool   func(ctx context.Context, key, command string) (string, error)
	Repeat retryproof.Repeat // when Tool may be called again
	Now    func() time.Time

	// Request is for Wait, and for GiveUp, which denies a request. Define sets it.
	Request *retryproof.Runner[*sql.Tx, string, string, string]
}

// Define registers the operation. Call it at start-up.
func (a *Approvals) Define() (err error) {
	a.Request, err = retryproof.Define(a.Client, "approved-tool", retryproof.Operation[*sql.Tx, string, string, string]{
		Call:   a.call,
		Repeat: a.Repeat,

		// Wait reports the failure to the user. Without an Abort, an operator would have to dismiss it.
		Abort: func(context.Context, *sql.Tx, string, *retryproof.Failure) error { return nil },
	})
	return err
}

// Ask stores a request that waits for its approval. A repeat does nothing, or returns retryproof.ErrAlreadyFailed.
func (a *Approvals) Ask(ctx context.Context, tx *sql.Tx, scope retryproof.Scope, command string) error {
	_, err := a.Request.Start(ctx, tx, scope, command, retryproof.At(a.Now().Add(approveWithin)))
	return err
}

// Approve lets a request run now. It fails with retrytype.CodeStateChanged if the request has expired, was
// denied or has begun. Once the request has ended, that error is a *retryproof.EndedError.
func (a *Approvals) Approve(ctx context.Context, tx *sql.Tx, scope retryproof.Scope, approver string) error {
	if err := a.Request.Reschedule(ctx, tx, scope); err != nil {
		return err
	}
	const approve = `INSERT INTO approvals VALUES ($1, $2) ON CONFLICT DO NOTHING`
	_, err := tx.ExecContext(ctx, approve, string(a.Request.ID(scope)), approver)
	return err
}

func (a *Approvals) call(ctx context.Context, key, command string) (string, error) {
	attempt, _ := retryproof.AttemptFromContext(ctx)
	const isApproved = `SELECT EXISTS (SELECT 1 FROM approvals WHERE request = $1)`
	var approved bool
	if err := a.DB.QueryRowContext(ctx, isApproved, string(attempt.ID)).Scan(&approved); err != nil {
		return "", retryproof.NoEffect(err)
	}
	if !approved {
		return "", &retryproof.Failure{Code: "not-approved", Conclusive: true}
	}
	return a.Tool(ctx, key, command)
}
