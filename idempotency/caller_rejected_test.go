package idempotency_test

import (
	"context"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

func TestErrCallerRejected_IsQuietUntilARerunIsInDoubt(t *testing.T) {
	t.Parallel()
	var lookups atomic.Int64
	external := idempotency.External{
		Repeat: retryproof.Within(1000 * time.Hour),
		Lookup: func(context.Context, string, string) (*idempotency.Response, error) {
			lookups.Add(1)
			return nil, retryproof.ErrNotAtProvider
		},
	}

	status := http.StatusTooManyRequests
	w := newExternal(t, external, func(w http.ResponseWriter, r *http.Request) {
		report(r, idempotency.ErrCallerRejected)
		w.WriteHeader(status)
	})
	alertsWithinADay := func() bool {
		for range 24 {
			w.runTasks(time.Hour)
		}
		return strings.Contains(w.logs.String(), "ERROR")
	}

	wantResponse(t, w.send(req{key: "K1"}), 429, "")
	if alertsWithinADay() || lookups.Load() > 0 {
		t.Errorf("got %d lookups and the log %q", lookups.Load(), w.logs.String())
	}

	// After a 400 the client would drop its key, so that is an ordinary unknown outcome.
	status = http.StatusBadRequest
	wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnknown)
	if !alertsWithinADay() {
		t.Error("got no alert")
	}
}

func TestErrCallerRejected_InterruptedRerunAlerts(t *testing.T) {
	t.Parallel()
	var w *fixture
	external := idempotency.External{Repeat: retryproof.Within(1000 * time.Hour)}
	w = newExternal(t, external, func(rw http.ResponseWriter, r *http.Request) {
		if attempt, _ := retryproof.AttemptFromContext(r.Context()); attempt.Repeat {
			w.runTasks(time.Hour) // the rerun stalls beyond its lease
			w.wantLog("ERROR")
		}
		report(r, idempotency.ErrCallerRejected)
		rw.WriteHeader(http.StatusUnauthorized)
	})

	w.send(req{key: "K1"})
	w.runTasks(time.Hour)
	w.send(req{key: "K1"})
	w.wantRuns(2)
}
