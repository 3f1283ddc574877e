package idempotency_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

func TestMiddleware_HalfASearchAllowsNoRerun(t *testing.T) {
	t.Parallel()
	secondList := context.DeadlineExceeded
	external := idempotency.External{
		Repeat: retryproof.UpTo(2),
		Lookup: func(context.Context, string, string) (*idempotency.Response, error) {
			return nil, errors.Join(retryproof.ErrNotAtProvider, secondList)
		},
	}
	w := newExternal(t, external, func(w http.ResponseWriter, r *http.Request) {
		derivedKey(r)
		w.WriteHeader(http.StatusBadGateway)
	})
	retryForHours := func() {
		for range 4 {
			w.send(req{key: "K1"})
			w.runTasks(time.Hour)
		}
	}

	retryForHours()
	w.wantRuns(1)
	w.wantState(retrytype.StateUnknown)

	secondList = retryproof.ErrNotAtProvider
	retryForHours()
	w.wantRuns(2)
}
