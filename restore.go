package retryproof

import (
	"context"
	"errors"
	"time"

	"github.com/retryproof/retryproof/internal/engine"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
)

// Restore recreates a request that reached the provider but is missing from the database, as after
// a restore from backup or an asynchronous failover. Until it is recreated, [Runner.Void] would
// wrongly void its key, and [Runner.Do] would treat a retry as new.
//
// Restore stores the input and runs Operation.Prepare, but does not call the provider. Finish the
// operation with [Runner.Report], or leave it to background recovery. createdAt is when the
// provider first received the request. The period in which the call may be retried
// (Operation.RetryFor) starts then, so the call is not repeated after the provider has expired its
// idempotency key.
//
// It reports false, and changes nothing, if the request has a record. It is safe to repeat.
func (r *Runner[Tx, In, Reply, Out]) Restore(ctx context.Context, scope retrytype.Scope, in In, createdAt time.Time) (bool, error) {
	request, err := r.newRequest(ctx, scope)
	if err != nil {
		return false, err
	}
	if createdAt.IsZero() {
		return false, invalid("Restore requires a non-zero createdAt, the time at which the provider received the request")
	}

	begin := engine.BeginParams{
		Scope:   request.Scope,
		GuardID: request.GuardID,
		Prepare: r.prepareHook(),
		Replace: true,
		Owner:   entropy.Token(r.client.config.Rand),
		Now:     createdAt,
		Until:   r.client.config.Clock.Now(),
	}
	if begin.Fingerprint, err = r.fingerprintOf(in, ""); err != nil {
		return false, err
	}
	if begin.Input, err = encode("input", in); err != nil {
		return false, err
	}

	ctx, cancel := r.client.bound(ctx)
	defer cancel()

	// The key store is bypassed, because it may still hold the lost request's claim.
	guard, err := r.records.RecordGuard(ctx, begin)
	if hook, ok := errors.AsType[*engine.HookError](err); ok {
		return false, asInner(hook.Err)
	}
	return err == nil && guard.Owner == begin.Owner, err
}
