package retryproof

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
)

// RequireCheck keeps operations away from a database that may have lost commits, until check has
// succeeded. Meanwhile recovery waits, and a [Runner] returns the error of [Client.Checked] from Do,
// Start, Cancel, Reschedule, Void, Resolve and RetryNow, except to check itself and to the hooks of an
// operation. Call it once in every replica, before [Client.Run].
//
// check must pass the provider's recent requests to [Runner.Restore]. It runs with lost set after a
// failover or a restore, once the calls in flight have ended, and after a minute without any replica.
// A process also runs it when it starts and after a database outage, but then only that process waits,
// and only until it sees another replica's heartbeat, a write every two seconds.
//
// The task "check" runs it. If that task has had no recent turn, as in an AWS Lambda function, the
// request that needs the check runs it.
func (c *Client[Tx]) RequireCheck(check func(ctx context.Context, lost bool) error) {
	c.control.Scheduler.Restore.RequireCheck(check)
}

// Checked returns [retrytype.CodeUnavailable] while [Client.RequireCheck] holds back operations, and for
// [ErrUnsafeRelease]. Use it for readiness, and before and after a read that reports something as absent.
// It rarely performs I/O.
func (c *Client[Tx]) Checked(ctx context.Context) error {
	if err := c.checkRelease(ctx); errors.Is(err, ErrUnsafeRelease) {
		return err
	}
	return c.control.Scheduler.Restore.Checked(ctx)
}

// passGate returns an error while the database awaits the check of [Client.RequireCheck]. It may wait
// for that check, so code inside a transaction uses [Runner.within] instead.
func (c *Client[Tx]) passGate(ctx context.Context) error {
	return c.control.Scheduler.Restore.Admit(ctx, nil)
}

// Restore recreates a request that reached the provider but is missing from the database, as after
// a restore from backup or an asynchronous failover. Until it is recreated, [Runner.Void] would
// wrongly void its key, and [Runner.Do] would treat a retry as new.
//
// Restore stores the input and runs Operation.Prepare, but does not call the provider. Finish the
// operation with [Runner.Report], or leave it to background recovery. createdAt is when the
// provider first received the request. The period in which the call may be retried
// ([Within]) starts then, so the call is not repeated after the provider has expired its
// idempotency key.
//
// scope is the Attempt.Scope of the call. Keep its Parent too: the enclosing request may also be lost.
//
// It reports false if the request has a record. A SCHEDULED one that lacks this call becomes UNKNOWN.
// That, like a missing record, proves a loss of commits, which an operator then cannot rule out.
// It ignores the requests of another Region, and is safe to repeat.
func (r *Runner[Tx, In, Reply, Out]) Restore(ctx context.Context, scope retrytype.Scope, in In, createdAt time.Time) (bool, error) {
	request, err := r.newRequest(ctx, scope)
	if ofOtherRegion(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	if createdAt.IsZero() {
		return false, invalid("Restore requires a non-zero createdAt, the time at which the provider received the request")
	}

	begin := engine.BeginParams{
		API:     engine.APIRestore,
		Scope:   request.Scope,
		GuardID: request.GuardID,
		Prepare: r.prepareHook(),
		Replace: true,
		Owner:   entropy.Token(r.client.config.Rand),
		Now:     createdAt,
		Until:   r.client.config.Clock.Now(),
	}
	begin.Fingerprint, err = r.fingerprintOf(in, "")
	if err != nil {
		return false, err
	}
	begin.Input, err = encode("input", in)
	if err != nil {
		return false, err
	}

	ctx, cancel := r.client.bound(r.client.route(ctx, request.Scope))
	defer cancel()

	existing, err := r.findRestored(ctx, &begin)
	if err != nil {
		return false, err
	}
	if existing != nil && !r.hasLostCall(existing, createdAt) {
		return false, nil
	}
	if own, err := r.client.madeCall(ctx, begin.GuardID, begin.Scope, createdAt); !own {
		return false, err
	}
	if err := r.client.control.Scheduler.Restore.FoundLost(ctx, createdAt); err != nil {
		return false, err
	}

	// The key store is bypassed, because it may still hold the lost request's claim.
	guard, err := r.records.RecordGuard(ctx, begin)
	if hook, ok := errors.AsType[*engine.HookError](err); ok {
		return false, asInner(hook.Err)
	}

	// With another owner, the record was not created by this call.
	return err == nil && guard.Owner == begin.Owner, err
}

// ReportLost is like [Runner.Restore] for a request that cannot be recreated, for example because the
// provider's record lacks its input. It only records the proof that the database has lost commits, so
// every replica waits for another check; see [Client.RequireCheck]. Report each request once.
func (r *Runner[Tx, In, Reply, Out]) ReportLost(ctx context.Context, createdAt time.Time) error {
	if createdAt.IsZero() {
		return invalid("ReportLost requires a non-zero createdAt, the time at which the provider received the request")
	}

	gate := r.client.control.Scheduler.Restore
	if err := gate.MarkRestored(ctx); err != nil {
		return err
	}
	return gate.FoundLost(ctx, createdAt)
}

// MayHaveLost reports whether the database may have lost changes to a request that began at the given
// time, as far as this process knows. It performs no I/O, so a hook can use it to learn that it may
// have run before.
func (r *Runner[Tx, In, Reply, Out]) MayHaveLost(began time.Time) bool {
	return r.client.control.Scheduler.Restore.PredatesLoss(began)
}

// hasLostCall reports whether g lacks a call that the provider received at the given time. A provider
// may list rejected calls too, by its own clock, so a later time alone does not prove a loss.
func (r *Runner[Tx, In, Reply, Out]) hasLostCall(g *engine.Guard, at time.Time) bool {
	return g.NeverAttempted() || g.LacksCall(at) && r.MayHaveLost(g.UpdatedAt)
}

// findRestored returns the record of a request that is being restored, or nil. If Once or another
// operation has a record with its scope, the lost call was started inside that request. begin is then
// changed to the ID that such a nested call has.
func (r *Runner[Tx, In, Reply, Out]) findRestored(ctx context.Context, begin *engine.BeginParams) (*engine.Guard, error) {
	existing, err := r.locate(ctx, begin.GuardID)
	if err == nil {
		begin.GuardID = existing.ID
	}
	if !errors.Is(err, engine.ErrNotFound) {
		return existing, err
	}

	_, err = r.records.ReadGuard(ctx, begin.GuardID)
	if _, taken := engine.TakenState(err); !taken {
		return nil, err
	}
	begin.Scope.Parent = begin.GuardID
	begin.GuardID = r.ID(begin.Scope)
	return nil, nil
}
