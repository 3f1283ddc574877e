package idempotency_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// newCrashed returns a route, mounted inside a Middleware, whose first request has crashed.
func newCrashed(t *testing.T, m mode, mount func(http.Handler) http.Handler, opts ...idempotency.HandlerOption) (w *fixture, inner http.Handler) {
	w = m.fixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
		w.publish(r)
		if w.runs.Load() == 1 {
			w.db.fail("", store.Unavailable(errUnknown)) // a dead process records nothing
			panic("crash")
		}
		rw.WriteHeader(pick(w.runs.Load() == 2, 500, 201))
	}, opts...)
	inner = w.next
	w.next = modeMiddleware.wrap(w, "outer", mount(inner))

	w.sendAndRecover(req{key: "K1"})
	w.db.before = nil
	w.clock.Advance(time.Minute)
	return w, inner
}

func onMux(h http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /payments", h)
	return mux
}

func inOtherMiddleware(h http.Handler) http.Handler { return http.HandlerFunc(h.ServeHTTP) }

func TestNesting_RetryReachesInnerRouteAfterCrash(t *testing.T) {
	t.Parallel()
	for _, m := range []mode{modeTx, modeTxMiddleware} {
		w, _ := newCrashed(t, m, onMux)

		wantResponse(t, w.send(req{key: "K1", body: "{}"}), 422, retrytype.CodeKeyReused)
		wantResponse(t, w.send(req{key: "K1"}), 500, "")
		wantStored(t, w.send(req{key: "K1"}), 201, false)
		wantStored(t, w.send(req{key: "K1"}), 201, true)
		w.wantEvents(1)
		w.wantState(retrytype.StateSucceeded)
	}
}

func TestNesting_CrashStaysUnknownIfRerunIsUnsafe(t *testing.T) {
	t.Parallel()
	wrapped, _ := newCrashed(t, modeTx, inOtherMiddleware)
	keyless, _ := newCrashed(t, modeTx, onMux, deliveryKey, idempotency.OptionalKey())

	expired, _ := newCrashed(t, modeTx, onMux)
	expired.clock.Advance(retention - time.Minute - time.Second)

	// A deployment changes the route between the crash and the retry.
	upgraded, inner := newCrashed(t, modeTx, inOtherMiddleware)
	upgraded.next = upgraded.mw.Handler(inner)
	downgraded, inner := newCrashed(t, modeTx, onMux)
	downgraded.next = downgraded.mw.Handler(inOtherMiddleware(inner))

	for _, w := range []*fixture{wrapped, keyless, expired, upgraded, downgraded} {
		wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnknown)
		w.wantRuns(1)
	}
}

func TestNesting_InnerAuthenticationOutageReleasesOuterKey(t *testing.T) {
	t.Parallel()
	eachMode(t, func(t *testing.T, m mode) {
		calls := 0
		w := m.fixture(t, idempotency.Config{Caller: func(*http.Request) (string, error) {
			calls++
			return "u1", pick(calls == 2, errNotDone, nil)
		}}, ok("done"))
		w.next = modeMiddleware.wrap(w, "outer", inOtherMiddleware(w.next))

		wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnavailable)
		wantStored(t, w.send(req{key: "K1"}), 200, false)
	})
}

func TestNesting_VoidedOrRescopedRequestIsNotForwarded(t *testing.T) {
	t.Parallel()
	voided, _ := newCrashed(t, modeTx, onMux)
	voided.runTasks(time.Minute)
	voided.clock.Advance(time.Minute)
	resolution := retryproof.Resolution[idempotency.Response]{State: retrytype.StateVoid, Actor: "ann", Reason: "no order"}
	if err := voided.mw.Resolve(t.Context(), voided.id(), resolution); err != nil {
		t.Fatal(err)
	}
	wantResponse(t, voided.send(req{key: "K1"}), 409, retrytype.CodeVoid)

	// The outer route treats both paths as one request, but the inner route would not.
	w := modeTx.fixture(t, idempotency.Config{}, func(http.ResponseWriter, *http.Request) { panic("crash") })
	w.next = modeMiddleware.wrap(w, "outer", w.next, idempotency.WithEndpoint(func(*http.Request) string { return "pay" }))
	w.sendAndRecover(req{key: "K1"})
	w.sendAndRecover(req{key: "K1", url: "/v2"})
	w.wantRuns(1)
}

func TestNesting_InnerRedirectIsFinal(t *testing.T) {
	t.Parallel()
	w := newTx(t, respondWith(307, nil))
	w.next = modeMiddleware.wrap(w, "outer", w.next)
	w.send(req{key: "K1"})
	w.wantState(retrytype.StateSucceeded)
}

func TestNesting_InnerFailureIsFinalForOuterKey(t *testing.T) {
	t.Parallel()
	w := modeMiddleware.fixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
		idempotency.Report(r.Context(), &retryproof.Failure{Code: "declined"})
		rw.WriteHeader(http.StatusBadRequest)
	})
	w.next = modeMiddleware.wrap(w, "outer", w.next)

	wantStored(t, w.send(req{key: "K1"}), 400, false)
	w.wantState(retrytype.StateFailed)
}
