package payments

import (
	"context"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/retrytype"
)

// Void checks the status of the idempotency key in scope. If the key was never used, it voids the
// key, so that a delayed request with it can never run. It returns the ID and state of the key's
// payment or refund, or CodeInProgress. See also Config.MaxVoids.
func (o *Operation) Void(ctx context.Context, scope retrytype.Scope) (retryproof.Info, error) {
	voids := &o.s.limits.voids
	now := o.s.deps.Clock.Now()

	// Voiding an unused key stores a row forever, so each caller is rate-limited. Reserve a token
	// now, and use it below only if the key turns out to be void.
	held := voids.hold(scope.Caller, now)
	if held {
		defer voids.release(scope.Caller)
	} else {
		// The limit does not apply to a key that has a record, because that is only checked.
		known, err := o.s.hasRecord(ctx, o.ID(scope))
		if err != nil {
			return retryproof.Info{}, err
		}
		if !known {
			const message = "this caller has voided too many unused idempotency keys"
			return retryproof.Info{}, o.s.limited("voids", message, voids.wait(scope.Caller, now))
		}
	}

	if err := o.Restorer.BeforeVoid(ctx, o.ID(scope)); err != nil {
		return retryproof.Info{}, err
	}
	_, info, err := o.Runner.Void(ctx, scope)
	if held && info.State == retrytype.StateVoid {
		voids.use(scope.Caller, now, 1)
	}
	if info.State != "" && retrytype.CodeOf(err) != retrytype.CodeInProgress {
		return info, nil // the error only describes the state, such as a decline
	}
	return info, err
}

// ErrNotReadable means that a request was recorded under an idempotency key, but its payment or
// refund row cannot be read: the read failed, or the row was just deleted to release the key for
// reuse or has not been replicated to this region's database. It is returned instead of a 404,
// which would wrongly suggest that nothing was charged.
var ErrNotReadable = &retrytype.Error{
	Code: retrytype.CodeUnknown,
	Message: "the payment or refund for this idempotency key is temporarily unavailable, " +
		"so its outcome is unknown",
	Hint:       "retry with the same key",
	RetryAfter: time.Second,
}
