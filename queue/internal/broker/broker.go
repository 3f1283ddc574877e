// Package broker contains the code that the queue drivers share.
package broker

import (
	"context"
	"time"

	"github.com/retryproof/retryproof/queue"
	"github.com/retryproof/retryproof/retrytype"
)

// Unavailable returns an error for a call that had no effect (outcome NotDone) and may succeed if
// retried.
func Unavailable(message string, cause error) error {
	return retrytype.Reject(retrytype.CodeUnavailable, message, cause)
}

// Permanent returns an error for a message that was not stored (outcome NotDone) and that the
// broker will never accept.
func Permanent(message string, cause error) error {
	return retrytype.Reject(retrytype.CodePermanent, message, cause)
}

// Unknown returns an error for a call that may have taken effect.
func Unknown(message string, cause error) error {
	return &retrytype.Error{Outcome: retrytype.Unknown, Code: retrytype.CodeUnknown, Message: message, Err: cause}
}

// Sendable returns nil if m can be sent. It returns an error with the outcome NotDone if m lacks an
// ID or group, has an invalid header, or ctx has ended.
func Sendable(ctx context.Context, m queue.Message) error {
	switch {
	case m.ID == "":
		return Permanent("queue: Message.ID is required", nil)
	case m.Group == "":
		return Permanent("queue: Message.Group is required", nil)
	case ctx.Err() != nil:
		return Unavailable("context ended before the message was sent", context.Cause(ctx))
	}
	return queue.CheckHeaders(m.Headers)
}

// Bounded applies the timeout d unless ctx already has a deadline.
func Bounded(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}
