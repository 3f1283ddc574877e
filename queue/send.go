package queue

import (
	"fmt"
	"slices"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// SendErrors holds the results of a Send, one per message. An element is nil if its message was
// stored. The outcome of the batch as a whole is Unknown; use [ErrorAt] for each message.
type SendErrors []error

// Error describes the first failure.
func (e SendErrors) Error() string {
	for i, err := range e {
		if err != nil {
			return fmt.Sprintf("message %d of %d: %v", i+1, len(e), err)
		}
	}
	return "no message failed"
}

// Err returns the value for Send to return: nil if no message failed, the message's own error if
// there is only one message, and e otherwise.
func (e SendErrors) Err() error {
	switch {
	case len(e) == 1:
		return e[0]
	case slices.ContainsFunc(e, func(err error) bool { return err != nil }):
		return e
	}
	return nil
}

// ErrorAt returns the result of message i, given the error that Send returned. An error other than
// [SendErrors] applies to every message. A SendErrors may be wrapped. But if it is joined with another
// error, by errors.Join or a second %w, every message has failed, because that error may concern any.
func ErrorAt(err error, i int) error {
	parts := []error{err}
	for len(parts) == 1 {
		results, ok := parts[0].(SendErrors) //nolint:errorlint // errors.As would look inside a join
		if ok && i < len(results) {
			return results[i]
		}
		parts = core.Parts(parts[0])
	}
	return err
}

// ErrSkipped is the result of a message that Send left out to preserve order, because an earlier
// message failed, normally one of the same group. Its outcome is NotDone, so the message can be
// sent again.
var ErrSkipped = retrytype.Reject(retrytype.CodeUnavailable,
	"not sent because an earlier message of the batch failed", nil)

// SendEach helps to implement Queue.Send for a destination that accepts one message at a time. It
// calls send for each message in order; after a failure, the rest of that group gets [ErrSkipped].
//
// Pass it all the messages of the Send, in their order, because the results belong to them by position.
func SendEach(messages []Message, send func(Message) error) error {
	results := make(SendErrors, len(messages))
	failed := map[string]bool{}
	for i, m := range messages {
		if failed[m.Group] {
			results[i] = ErrSkipped
			continue
		}
		results[i] = send(m)
		if results[i] != nil {
			failed[m.Group] = true
		}
	}
	return results.Err()
}
