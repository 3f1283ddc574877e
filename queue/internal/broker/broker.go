// Package broker is what the queue drivers have in common: what their errors say, what no queue takes, and
// checks of settings.
package broker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/queue"
)

// Unavailable is the error of what was certainly not done, and may work later.
func Unavailable(message string, cause error) error {
	return retryproof.Reject(retryproof.CodeUnavailable, message, cause)
}

// Permanent is the error of a message that no later try gets through.
func Permanent(message string, cause error) error {
	return retryproof.Reject(retryproof.CodePermanent, message, cause)
}

// Unknown is the error of what the broker may have done.
func Unknown(message string, cause error) error {
	return &retryproof.Error{Outcome: retryproof.Unknown, Code: retryproof.CodeUnknown, Message: message, Err: cause}
}

// Sendable refuses a message without its names, and a sender that has stopped waiting.
func Sendable(ctx context.Context, m queue.Message) error {
	switch {
	case m.ID == "":
		return Permanent("the message has no id", nil)
	case m.Group == "":
		return Permanent("the message has no group", nil)
	case ctx.Err() != nil:
		return Unavailable("the message was not sent: its context had ended", context.Cause(ctx))
	}
	return nil
}

// Bounded gives a context without a deadline one.
func Bounded(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}

// Problems collects all that is wrong with settings.
type Problems []error

// Check notes a problem unless ok.
func (p *Problems) Check(ok bool, format string, args ...any) {
	if !ok {
		*p = append(*p, fmt.Errorf(format, args...))
	}
}

// Err is all of them; nil without one.
func (p *Problems) Err() error { return errors.Join(*p...) }
