package idempotency_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func TestServe_ErrorOfPrepareIsCertain(t *testing.T) {
	t.Parallel()
	client, err := retryproof.New(memory.New(), retryproof.Config{Service: "shop"})
	if err != nil {
		t.Fatal(err)
	}

	var prepareErr error
	op, err := retryproof.Define(client, "buy", retryproof.Operation[store.DB, int, int, int]{
		Repeat:  retryproof.Never(),
		Prepare: func(context.Context, store.DB, int) error { return prepareErr },
		Call:    func(context.Context, string, int) (int, error) { return 1, nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	keys := idempotency.New(client, idempotency.Config{Caller: func(*http.Request) (string, error) { return "ann", nil }})
	route := idempotency.Serve(keys, op, func(*http.Request, retrytype.Scope, []byte) (int, error) { return 1, nil })

	for cause, want := range map[error]retrytype.Code{
		errors.New("sold out"):                              retrytype.CodeStateChanged,
		retrytype.Reject("sold-out", "sold out", nil):       retrytype.CodeStateChanged,
		&retrytype.Error{Code: retrytype.CodeLimitExceeded}: retrytype.CodeLimitExceeded,
		&retrytype.Error{Code: retrytype.CodeUnknown}:       retrytype.CodeUnavailable,
		context.DeadlineExceeded:                            retrytype.CodeUnavailable,
	} {
		prepareErr = cause
		_, err := op.Do(t.Context(), retrytype.Scope{Key: "k1"}, 1)
		if !errors.Is(err, cause) || retrytype.OutcomeOf(err) != retrytype.NotDone {
			t.Errorf("Do: got %v (%v), want %v and NotDone", err, retrytype.OutcomeOf(err), cause)
		}

		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", http.NoBody)
		r.Header.Set(idempotency.HeaderKey, "k2")
		route.ServeHTTP(w, r)
		if problem, _ := idempotency.ParseProblem(w.Body.Bytes()); problem.Code != want {
			t.Errorf("%v: got %s, want the code %s", cause, w.Body, want)
		}
	}
}

// An application may use this code for any limit, such as the number of attempts to pay.
func TestProblem_LimitExceededClaimsNoAmount(t *testing.T) {
	t.Parallel()
	problem := idempotency.ProblemOf(retrytype.Reject(retrytype.CodeLimitExceeded, "too many attempts", nil))
	if strings.Contains(problem.Title, "amount") {
		t.Errorf("got the title %q for a limit on attempts", problem.Title)
	}
}
