package backoff_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/entropy"
)

func TestRetry_LaterErrorKeepsUnknown(t *testing.T) {
	t.Parallel()
	lost := errors.New("COMMIT was not acknowledged")
	down := retryproof.Reject(retryproof.CodeUnavailable, "database is down", nil)
	locked := retryproof.Reject(retryproof.CodeConflict, "row is locked", nil)

	for _, test := range []struct {
		results []error
		want    retryproof.Outcome
	}{
		{[]error{lost, down}, retryproof.Unknown},
		{[]error{lost, locked, locked}, retryproof.Unknown},
		{[]error{locked, lost, down}, retryproof.Unknown},
		{[]error{lost, nil}, retryproof.Done},
		{[]error{locked, down}, retryproof.NotDone},
	} {
		synctest.Test(t, func(t *testing.T) {
			calls := 0
			attempt := func() error {
				calls++
				return test.results[calls-1]
			}

			err := backoff.Retry(t.Context(), clock.System(), entropy.System(), 2, attempt, func() {})
			if got := retryproof.OutcomeOf(err); got != test.want {
				t.Errorf("%v: got %v, want %v", test.results, got, test.want)
			}
		})
	}
}
