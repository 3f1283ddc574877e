package backoff

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
)

// Retry calls attempt, a database operation, and retries it up to retries times after a transaction
// conflict or an unknown outcome, such as an unacknowledged COMMIT. It calls onUnknown for each
// unknown outcome. The delay doubles from a few milliseconds, with full jitter.
//
// Once an attempt has had an unknown outcome, any error that Retry returns is Unknown: a later
// failure does not prove that the earlier attempt wrote nothing.
func Retry(
	ctx context.Context, c clock.Clock, r entropy.Source, retries int,
	attempt func(context.Context) error, onUnknown func(),
) error {
	var unknown error
	for try := 1; ; try++ {
		err := attempt(ctx)
		if err == nil {
			return nil
		}

		retryable := retrytype.CodeOf(err) == retrytype.CodeConflict
		if retrytype.OutcomeOf(err) == retrytype.Unknown {
			// Do not retry a function that ended its own transaction: part of it may have committed.
			unknown, retryable = err, !errors.Is(err, core.ErrEnded)
			onUnknown()
		} else if unknown != nil {
			err = &retrytype.Error{
				Code:    retrytype.CodeUnknown,
				Message: "the database write failed, but an earlier attempt may have committed",
				Hint:    "retry with the same idempotency key",
				Err:     fmt.Errorf("%w; then: %s", unknown, err.Error()),
			}
		}
		if !retryable || try > retries {
			return err
		}

		limit := 2 * time.Millisecond << min(try, 6)
		delay := time.Millisecond + time.Duration(entropy.Fraction(r)*float64(limit))
		if c.Sleep(ctx, delay) != nil {
			return err
		}
	}
}
