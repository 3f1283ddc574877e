package backoff_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/entropy"
	"github.com/retryproof/retryproof/retrytype"
)

func TestRetry_LaterErrorKeepsUnknown(t *testing.T) {
	t.Parallel()
	lost := errors.New("COMMIT was not acknowledged")
	down := retrytype.Reject(retrytype.CodeUnavailable, "database is down", nil)
	locked := retrytype.Reject(retrytype.CodeConflict, "row is locked", nil)

	for _, test := range []struct {
		results []error
		want    retrytype.Outcome
	}{
		{[]error{lost, down}, retrytype.Unknown},
		{[]error{lost, locked, locked}, retrytype.Unknown},
		{[]error{locked, lost, down}, retrytype.Unknown},
		{[]error{lost, nil}, retrytype.Done},
		{[]error{locked, down}, retrytype.NotDone},
	} {
		synctest.Test(t, func(t *testing.T) {
			calls := 0
			attempt := func(context.Context) error {
				calls++
				return test.results[calls-1]
			}

			err := backoff.Retry(t.Context(), clock.System(), entropy.System(), 2, attempt, func() {})
			if got := retrytype.OutcomeOf(err); got != test.want {
				t.Errorf("%v: got %v, want %v", test.results, got, test.want)
			}
		})
	}
}
