package deadline

import (
	"context"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/timelimit"
	"github.com/retryproof/retryproof/retrytype"
)

type budgetKey struct{}

// WithBudget returns a context with a time budget: [Allow] permits no new side effect after
// until. It never extends an existing budget and does not cancel the context.
func WithBudget(ctx context.Context, until time.Time) context.Context {
	if current, ok := ctx.Value(budgetKey{}).(time.Time); ok && current.Before(until) {
		return ctx
	}
	return context.WithValue(ctx, budgetKey{}, until)
}

// Budget returns the time after which no new side effect may start: the earlier of the [WithBudget]
// time and the context deadline. If ctx has neither, ok is false. The context passed to the Call
// function of a retryproof operation always has a deadline.
func Budget(ctx context.Context) (until time.Time, ok bool) {
	until, ok = ctx.Value(budgetKey{}).(time.Time)
	if deadline, set := ctx.Deadline(); set && (!ok || deadline.Before(until)) {
		return deadline, true
	}
	return until, ok
}

// Allow checks that there is still time to start a side effect, such as an external call, whose
// duration is need. If less time remains until the [Budget] of ctx, it returns an error with
// CodeTooLate and the outcome NotDone. Without a budget it returns nil. Inside a database
// transaction it always fails; see [retryproof.CheckExternalCall].
//
// The error describes only the side effect that was about to start. If the request has already
// started another one, do not return the error unchanged: the earlier side effect determines the
// outcome of the request.
func Allow(ctx context.Context, c clock.Clock, need time.Duration) error {
	if err := retryproof.CheckExternalCall(ctx); err != nil {
		return err
	}

	until, ok := Budget(ctx)
	if !ok {
		return nil
	}

	now := c.Now()
	if left := until.Sub(now); timelimit.TooLate(until, now) || left < need {
		return &retrytype.Error{
			Outcome: retrytype.NotDone,
			Code:    retrytype.CodeTooLate,
			Message: fmt.Sprintf("deadline: the call needs %v but only %v of the time budget remains",
				need, max(left, 0)),
			Hint: "the call was not started; retry with the same key",
		}
	}
	return nil
}
