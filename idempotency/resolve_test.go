package idempotency_test

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

func voidState(t *testing.T, handler http.Handler, r req) (int, retrytype.State) {
	t.Helper()
	rec := httptest.NewRecorder()
	handler.ServeHTTP(rec, r.request())

	var body struct{ State retrytype.State }
	if err := json.Unmarshal(rec.Body.Bytes(), &body); err != nil {
		t.Fatal(err)
	}
	return rec.Code, body.State
}

func TestVoidHandler_ReportsOutcomeOrVoids(t *testing.T) {
	t.Parallel()
	eachHandlerMode(t, func(t *testing.T, m mode) {
		for status, want := range map[int]retrytype.State{201: succeeded, 402: failed, 400: retrytype.StateVoid} {
			w := m.fixture(t, idempotency.Config{}, withStatus(status))
			void := idempotency.VoidHandler(w.keys, pick(m.transactional(), w.keys.Void, w.mw.Void))
			order := req{url: "/orders/a:b/pay", key: "K1"}
			w.send(order)

			query := req{url: "/orders/a%3ab/pay/resolve/", key: "K1"}
			if code, got := voidState(t, void, query); code != 200 || got != want {
				t.Errorf("after %d: got %d %s, want 200 %s", status, code, got, want)
			}

			query.user = "revoked"
			if code, _ := voidState(t, void, query); code != 403 {
				t.Errorf("revoked caller: got %d, want 403", code)
			}

			if want == retrytype.StateVoid {
				wantResponse(t, w.send(order), 409, retrytype.CodeVoid)
			}
			w.wantRuns(1)
		}
	})
}

func TestVoidHandler_DoesNotVoidUnknownOutcome(t *testing.T) {
	t.Parallel()
	w, op := newCharges(t, chargeRoute{}, errUnknown)
	endpoint := idempotency.WithEndpoint(func(*http.Request) string { return firstScope.Endpoint })
	void := idempotency.VoidHandler(w.keys, op.Void, endpoint)

	w.send(req{key: "K1"})
	if code, state := voidState(t, void, req{url: "/status", key: "K1"}); code != 503 {
		t.Errorf("got %d %s, want 503", code, state)
	}

	w.runTasks(time.Minute)
	if code, state := voidState(t, void, req{url: "/status", key: "K1"}); state != succeeded {
		t.Errorf("after recovery: got %d %s, want SUCCEEDED", code, state)
	}
}

func TestVoid_DuringTransactionPreventsCommit(t *testing.T) {
	t.Parallel()
	for _, status := range []int{201, 402} {
		w := newTx(t, respondWith(status, nil))
		w.db.beforeCommit = func() error {
			_, _, _ = w.keys.Void(t.Context(), firstScope)
			return nil
		}

		wantResponse(t, w.send(req{key: "K1"}), 409, retrytype.CodeVoid)
		w.wantEvents(0)
	}
}

func TestScope_AuthenticatesAndRestoresBody(t *testing.T) {
	t.Parallel()
	w := newBase(t, newDB(), idempotency.Config{})

	r := req{key: "K1", body: "[]"}.request()
	scope, err := w.keys.Scope(r)
	if body, _ := io.ReadAll(r.Body); scope != firstScope || err != nil || string(body) != "[]" {
		t.Errorf("got %v, %v and body %q", scope, err, body)
	}

	if _, err := w.keys.Scope(req{user: "revoked"}.request()); retrytype.CodeOf(err) != retrytype.CodeForbidden {
		t.Errorf("got %v, want forbidden", err)
	}
}

func TestMiddlewareResolve_SetsResponseOfRetries(t *testing.T) {
	t.Parallel()
	type response = idempotency.Response

	for _, c := range []struct {
		state  retrytype.State
		reply  response
		status int // 503 if the resolution is invalid
		body   string
	}{
		{succeeded, response{Status: 201, Body: []byte("order 7")}, 201, "order 7"},
		{succeeded, response{}, 200, "SUCCEEDED"},
		{failed, response{Status: 400, Body: []byte("no funds")}, 400, "no funds"},
		{failed, response{}, 422, "FAILED"},
		{retrytype.StateVoid, response{}, 409, "void"},
		{retrytype.StateVoid, response{Status: 200}, 503, "unknown"},
		{succeeded, response{Status: 400}, 503, "unknown"},
		{failed, response{Status: 200}, 503, "unknown"},
		{failed, response{Status: 500}, 503, "unknown"},
	} {
		w := newFixture(t, idempotency.Config{}, withStatus(500))
		w.send(req{key: "K1"})
		w.clock.Advance(time.Minute)

		records, err := w.mw.Unresolved(t.Context(), 10)
		if err != nil || len(records) != 1 || records[0].Scope != firstScope || records[0].State != unknown {
			t.Fatalf("Unresolved = %+v, %v", records, err)
		}
		if records[0].Name == "" || records[0].NextAttemptAt.IsZero() {
			t.Errorf("got %+v, want a name and the time of the next attempt", records[0])
		}

		resolution := retryproof.Resolution[response]{State: c.state, Reply: c.reply, Actor: "ann", Reason: "checked"}
		if err := w.mw.Resolve(t.Context(), records[0].ID, resolution); (err != nil) != (c.status == 503) {
			t.Errorf("%+v: Resolve returned %v", c, err)
		}

		resp := w.send(req{key: "K1"})
		if got := bodyOf(t, resp); resp.StatusCode != c.status || !strings.Contains(got, c.body) {
			t.Errorf("%+v: got %d %s", c, resp.StatusCode, got)
		}
	}
}
