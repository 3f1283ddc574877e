// Package restore rebuilds the requests that a database has lost, after a restore from backup or an
// asynchronous failover, from the provider's records. Begin with [RequireCheck], and see
// https://github.com/retryproof/retryproof/blob/main/docs/library/restores.md.
//
// This package is experimental: a minor release may redesign or remove it.
package restore

import (
	"context"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/unwrap"
	"github.com/retryproof/retryproof/retrytype"
)

// RequireCheck keeps operations away from a database that may have lost commits, until check has
// succeeded. Meanwhile recovery waits, and a [retryproof.Runner] returns the error of [Checked] from Do,
// Start, Cancel, Reschedule, Void, Resolve and RetryNow, except to check itself and to the hooks of an
// operation. Call it once in every replica, before [retryproof.Client.Run].
//
// check must pass the provider's recent requests to [Request]. It runs with lost set after a failover
// or a restore, once the calls in flight have ended. It also runs with lost set after a minute in which
// no replica was running. Unless the service had stopped cleanly, that counts as a possible loss; see
// retryproof.Operation.CallAfterRestore.
//
// In addition, a process runs check when it starts and after a database outage. In those two cases
// only that process waits, and only until it sees another replica's heartbeat, a write every two
// seconds.
//
// Between failovers that the driver can detect, a process rereads the heartbeat for a request at most every
// 250 ms, or every two seconds inside your transaction. If a snapshot replaces the database faster than
// that, the retry of a lost request can pass before the check.
//
// The background task "check" calls check. If that task has not run recently, as in an AWS Lambda
// function, the request or message that needs the check calls it instead, within its own timeout. If
// check can take longer, and you run tasks with extend.Tasks, run the task "check" before the others.
func RequireCheck[Tx any](c *retryproof.Client[Tx], check func(ctx context.Context, lost bool) error) {
	unwrap.Client(c).RequireCheck(check)
}

// Checked returns [retrytype.CodeUnavailable] while [RequireCheck] holds back operations, and for
// [retryproof.ErrUnsafeRelease]. Use it for readiness, and before and after a read that reports something as absent.
// It rarely performs I/O.
func Checked[Tx any](ctx context.Context, c *retryproof.Client[Tx]) error {
	return unwrap.Client(c).Checked(ctx)
}

// Request recreates a request that reached the provider but is missing from the database, as after
// a restore from backup or an asynchronous failover. Until it is recreated, [retryproof.Runner.Void] would
// wrongly void its key, and [retryproof.Runner.Do] would treat a retry as new.
//
// Request stores the input and runs Operation.Prepare, but does not call the provider. Finish the
// operation with [retryproof.Runner.Report], or leave it to background recovery. createdAt is when the
// provider first received the request. The period in which the call may be retried
// ([retryproof.Within]) starts then, so the call is not repeated after the provider has expired its
// idempotency key.
//
// scope is the Attempt.Scope of the call. Keep its Parent too: the enclosing request may also be lost.
//
// Request reports false if the request already has a record. If that record is SCHEDULED and does not
// show this call, it becomes UNKNOWN. Such a record, like a missing one, proves that commits were
// lost, and an operator can then no longer state that nothing was lost.
// Request ignores the requests of another Region, and is safe to repeat.
func Request[Tx, In, Reply, Out any](
	ctx context.Context, r *retryproof.Runner[Tx, In, Reply, Out],
	scope retrytype.Scope, in In, createdAt time.Time,
) (bool, error) {
	return unwrap.Runner(r).Restore(ctx, scope, &in, createdAt)
}

// ReportLost is like [Request] for a request that cannot be recreated, for example because the
// provider's record lacks its input. It only records the proof that the database has lost commits, so
// every replica waits for another check; see [RequireCheck]. Report each request once.
func ReportLost[Tx, In, Reply, Out any](
	ctx context.Context, r *retryproof.Runner[Tx, In, Reply, Out], createdAt time.Time,
) error {
	return unwrap.Runner(r).ReportLost(ctx, createdAt)
}

// MayHaveLost reports whether the database may have lost changes to a request that began at the given
// time, as far as this process knows. It performs no I/O, so a hook can use it to learn that it may
// have run before.
func MayHaveLost[Tx, In, Reply, Out any](
	r *retryproof.Runner[Tx, In, Reply, Out], began time.Time,
) bool {
	return unwrap.Runner(r).MayHaveLost(began)
}
