package backoff

import (
	"context"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/entropy"
)

// Retry asks a store again, up to retries times, after a conflict and after a lost answer, of which
// it tells lost. The pause doubles from a few milliseconds, with full jitter. The error is ask's last.
func Retry(ctx context.Context, c clock.Clock, r entropy.Source, retries int, ask func() error, lost func()) error {
	for try := 1; ; try++ {
		err := ask()
		if retryproof.OutcomeOf(err) == retryproof.Unknown {
			lost()
		} else if retryproof.CodeOf(err) != retryproof.CodeConflict {
			return err
		}
		most := 2 * time.Millisecond << min(try, 6)
		if try > retries || c.Sleep(ctx, time.Millisecond+time.Duration(entropy.Fraction(r)*float64(most))) != nil {
			return err
		}
	}
}
