package idempotency_test

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

func (w *fixture) wantStatus(r req, status int, state retrytype.State) {
	w.t.Helper()
	if gotStatus, _, gotState := w.checkStatus(r); gotStatus != status || gotState != state {
		w.t.Errorf("status check of %+v: got %d %q, want %d %q", r, gotStatus, gotState, status, state)
	}
}

func TestStatusCheck_FindsRequestWhateverTheRouteAndOptions(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, m mode) {
		for _, option := range []idempotency.Option{
			idempotency.OptionalKey(),
			deliveryKey,
			idempotency.WithEndpoint(func(r *http.Request) string { return r.URL.String() }),
			idempotency.WithEndpoint(func(r *http.Request) string { return r.RequestURI }),
		} {
			w := m.fixture(t, idempotency.Config{}, ok("paid"), idempotency.WithStatusCheck(), option)
			for _, url := range []string{"/orders/a:b", "/pay?order=1&b=2"} {
				paid := req{method: "PUT", url: url, key: "K1", header: http.Header{"Delivery": {"K1"}}}
				wantStored(t, w.send(paid), 200, false)
				w.wantStatus(paid, 200, succeeded)

				delayed := req{method: "PUT", url: url, key: "K2", header: http.Header{"Delivery": {"K2"}}}
				w.wantStatus(delayed, 200, retrytype.StateVoid)
				w.clock.Advance(2 * retention)
				wantResponse(t, w.send(delayed), 409, retrytype.CodeVoid)
			}
			w.wantRuns(2)
		}
	})
}

func TestStatusCheck_ReportsFailureAndVoidsRejectedRequest(t *testing.T) {
	t.Parallel()
	eachHandlerMode(t, func(t *testing.T, m mode) {
		for status, want := range map[int]retrytype.State{402: failed, 400: retrytype.StateVoid} {
			w := m.fixture(t, idempotency.Config{}, withStatus(status), idempotency.WithStatusCheck())
			w.send(req{url: "/orders/a:b/pay", key: "K1"})
			w.wantStatus(req{url: "/orders/a%3ab/pay/", key: "K1"}, 200, want)
		}
	})
}

func TestStatusCheck_RejectedCheckRunsAndVoidsNothing(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, m mode) {
		w := m.fixture(t, idempotency.Config{}, ok("paid"), idempotency.WithStatusCheck(), idempotency.OptionalKey())
		w.wantStatus(req{key: "K1", user: "revoked"}, 403, "")
		w.wantStatus(req{}, 400, "")

		w.db.fail("", errNotDone)
		w.wantStatus(req{key: "K1"}, 503, "")
		w.db.before = nil

		w.next = w.keys.Tx(respondWith(201, nil)) // without the option
		w.wantStatus(req{key: "K1"}, 400, "")
		w.wantRuns(0)
		w.wantNothingStored()
	})
}

func TestStatusCheck_DoesNotVoidUnknownOutcome(t *testing.T) {
	t.Parallel()
	w, _ := newCharges(t, chargeRoute{}, errUnknown)
	w.send(req{key: "K1"})
	w.wantStatus(req{key: "K1"}, 503, "")

	w.runTasks(time.Minute)
	w.wantStatus(req{key: "K1"}, 200, succeeded)
}

func TestStatusCheck_DuringTransactionPreventsCommit(t *testing.T) {
	t.Parallel()
	for _, status := range []int{201, 402} {
		w := newTx(t, respondWith(status, nil), idempotency.WithStatusCheck())
		w.db.beforeCommit = func() error {
			w.wantStatus(req{key: "K1"}, 200, retrytype.StateVoid)
			return nil
		}

		wantResponse(t, w.send(req{key: "K1"}), 409, retrytype.CodeVoid)
		w.wantEvents(0)
	}
}

func TestStatusCheck_ReportsExpiredKeyUntilItIsPruned(t *testing.T) {
	t.Parallel()
	w := newTx(t, respondWith(201, nil))
	w.send(req{key: "K1"})
	w.next = w.keys.Tx(respondWith(201, nil), idempotency.WithStatusCheck()) // a later release
	w.clock.Advance(2 * retention)
	w.wantStatus(req{key: "K1"}, 200, succeeded)

	// A late retry that rolls back must not erase the evidence either.
	w.db.beforeCommit = func() error { return errNotDone }
	w.send(req{key: "K1"})
	w.wantStatus(req{key: "K1"}, 200, succeeded)
}

func TestStatusCheck_KeyOutlivesItsResponse(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]retrytype.State{201: succeeded, 402: failed} {
		w := newTx(t, respondWith(status, nil), idempotency.WithStatusCheck())
		w.send(req{key: "K1"})
		w.clock.Advance(2 * retention)
		w.send(req{key: "K1"})

		for range 2 {
			w.runTasks(100 * retention)
			w.wantStatus(req{key: "K1"}, 200, want)
		}

		replay := httptest.NewRecorder()
		w.next.ServeHTTP(replay, req{key: "K1"}.request())
		if replay.Code != status || replay.Header().Get(idempotency.HeaderBody) == "" {
			t.Errorf("got %d with %v, want %d without the original body", replay.Code, replay.Header(), status)
		}
		w.wantRuns(1)
	}
}
