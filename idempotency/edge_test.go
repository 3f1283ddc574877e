package idempotency_test

import (
	"context"
	"errors"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

func TestBody_ConsumedChunkedFormIsRejected(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		prepare func(*http.Request)
		status  int
	}{
		"multipart was parsed": {func(r *http.Request) { r.MultipartForm = &multipart.Form{} }, 500},
		"form was restored":    {func(r *http.Request) { r.PostForm = map[string][]string{"a": {"1"}} }, 200},
		"no body":              {func(r *http.Request) { r.Body = nil }, 200},
	} {
		rec, r := httptest.NewRecorder(), req{key: "K1"}.request()
		r.ContentLength = -1
		tc.prepare(r)

		if newTx(t, respondWith(200, nil)).next.ServeHTTP(rec, r); rec.Code != tc.status {
			t.Errorf("%s: got %d, want %d", name, rec.Code, tc.status)
		}
	}
}

func TestArrived_ZeroTimeIsIgnored(t *testing.T) {
	t.Parallel()
	config := idempotency.Config{Arrived: func(*http.Request) time.Time { return time.Time{} }}
	wantStored(t, modeTx.fixture(t, config, ok("done")).send(req{key: "K1"}), 200, false)
}

func TestWithFingerprint_InvalidResultRunsNothing(t *testing.T) {
	t.Parallel()
	for err, code := range map[error]retrytype.Code{nil: retrytype.CodePermanent, errUnknown: retrytype.CodeInvalid} {
		empty := func(*http.Request, []byte) (retrytype.Fingerprint, error) { return "", err }
		w := newFixture(t, idempotency.Config{}, ok("done"), idempotency.WithFingerprint(empty))

		wantResponse(t, w.send(req{key: "K1"}), pick(err == nil, 500, 400), code)
		w.wantRuns(0)
	}
}

func TestReplay_OversizedBodyKeepsStatusAndHeaders(t *testing.T) {
	t.Parallel()
	for body, want := range map[string]string{"1234": "", "12345": "not-kept"} {
		w := modeTx.fixture(t, idempotency.Config{MaxResponse: 4}, func(rw http.ResponseWriter, r *http.Request) {
			rw.Header().Set("Location", "/orders/1")
			ok(body)(rw, r)
		})
		if got := bodyOf(t, w.send(req{key: "K1"})); got != body {
			t.Errorf("first response: got %q, want %q", got, body)
		}

		if h := w.send(req{key: "K1"}).Header; h.Get(idempotency.HeaderBody) != want || h.Get("Location") == "" {
			t.Errorf("replay of %q: got headers %v", body, h)
		}
	}
}

func TestReplay_ShortBodyIsIncompleteOnlyIfStatusHasBody(t *testing.T) {
	t.Parallel()
	for status, want := range map[int]string{200: "not-kept", 204: "", 304: ""} {
		w := modeTx.fixture(t, idempotency.Config{}, func(rw http.ResponseWriter, r *http.Request) {
			rw.Header().Set("Content-Length", "100")
			rw.WriteHeader(status)
			ok("partial")(rw, r)
		})
		w.send(req{key: "K1"})

		h := w.send(req{key: "K1"}).Header
		if h.Get(idempotency.HeaderBody) != want || status != 200 && h.Get("Content-Length") != "" {
			t.Errorf("%d: got headers %v", status, h)
		}
		w.wantNotStored("partial")
	}
}

func TestOptionalKey_KeylessResponsePromisesNoReplay(t *testing.T) {
	t.Parallel()
	for _, w := range []*fixture{
		newTx(t, respondWith(200, nil), idempotency.OptionalKey(), idempotency.Serializable),
		modeServe.fixture(t, idempotency.Config{}, ok("done"), idempotency.OptionalKey()),
	} {
		for range 2 {
			if resp := w.send(req{}); resp.StatusCode != 200 || resp.Header.Get(idempotency.HeaderExpires) != "" {
				t.Errorf("got %d %v", resp.StatusCode, resp.Header)
			}
		}
		w.wantRuns(2)
	}
}

func TestOptionalKey_UnacknowledgedCommitKeepsBody(t *testing.T) {
	t.Parallel()
	w := newBase(t, newDB(), idempotency.Config{})
	w.next = w.keys.TxMiddleware(idempotency.OptionalKey(), idempotency.Serializable)(ok("done"))
	w.db.afterCommit = store.Unconfirmed(errUnknown)

	if got := bodyOf(t, w.send(req{})); got != "done" {
		t.Errorf("got %q, want the handler's body", got)
	}
}

func TestTx_RerunMayChangeStatus(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		middleware    bool
		first, second int
	}{{false, 201, 404}, {true, 201, 409}, {true, 404, 404}} {
		w := newBase(t, newDB(), idempotency.Config{})
		handler := w.counted(func(rw http.ResponseWriter, _ *http.Request) {
			rw.WriteHeader(pick(w.runs.Load() == 1, tc.first, tc.second))
		})
		w.next = pick(tc.middleware, w.keys.TxMiddleware(idempotency.Serializable)(handler), modeTx.wrap(w, "", handler))
		w.db.beforeCommit = func() error { return pick(w.runs.Load() == 1, store.Conflict(nil), nil) }

		wantStored(t, w.send(req{key: "K1"}), tc.second, false)
	}
}

func TestTx_ErrorBehindServerErrorIsLogged(t *testing.T) {
	t.Parallel()
	w := newTx(t, respondWith(500, errUnknown))
	w.send(req{key: "K1"})
	w.wantLog("ERROR", errUnknown.Error())
}

func TestLookup_InconclusiveResultKeepsOutcomeUnknown(t *testing.T) {
	t.Parallel()
	for _, found := range []*idempotency.Response{nil, {Status: 102}} {
		lookup := func(context.Context, string, string) (*idempotency.Response, error) { return found, nil }
		w := newExternal(t, idempotency.External{Repeat: retryproof.Never(), Lookup: lookup}, withStatus(500))

		w.send(req{key: "K1"})
		w.runTasks(time.Minute)
		w.wantState(retrytype.StateUnknown)
	}
}

func TestLookup_MismatchOpensConflict(t *testing.T) {
	t.Parallel()
	lookup := func(context.Context, string, string) (*idempotency.Response, error) {
		return nil, &retryproof.MismatchError{Detail: "two orders have this key"}
	}
	w := newExternal(t, idempotency.External{Repeat: retryproof.Never(), Lookup: lookup}, withStatus(500))

	w.send(req{key: "K1"})
	w.runTasks(time.Minute)
	w.wantState(retrytype.StateUnknown)
	w.wantLog("ERROR", "conflict")
}

func TestResolve_RejectsFieldsItWouldIgnore(t *testing.T) {
	t.Parallel()
	w := newExternal(t, idempotency.External{Repeat: retryproof.Never()}, withStatus(500))
	w.send(req{key: "K1"})

	for _, resolution := range []retryproof.Resolution[idempotency.Response]{
		{State: retrytype.StateFailed, Failure: errDeclined},
		{State: retrytype.StateVoid, Reply: idempotency.Response{Body: []byte("paid")}},
		{State: retrytype.StateVoid, Reply: idempotency.Response{Header: http.Header{"Location": {"/"}}}},
	} {
		resolution.Actor, resolution.Reason = "ann", "checked"
		if err := w.mw.Resolve(t.Context(), w.id(), resolution); retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("%+v: got %v", resolution, err)
		}
	}
}

func TestResolve_ForceOverrulesABrokenSearch(t *testing.T) {
	t.Parallel()
	lookup := func(context.Context, string, string) (*idempotency.Response, error) {
		return nil, errors.New("the search is down")
	}
	w := newExternal(t, idempotency.External{Repeat: retryproof.Never(), Lookup: lookup}, withStatus(500))
	w.send(req{key: "K1"})

	resolution := retryproof.Resolution[idempotency.Response]{State: retrytype.StateSucceeded, Actor: "ann", Reason: "checked"}
	if err := w.mw.Resolve(t.Context(), w.id(), resolution); retrytype.CodeOf(err) != retrytype.CodeStateChanged {
		t.Fatalf("without Force: got %v", err)
	}

	resolution.Force = true
	if err := w.mw.Resolve(t.Context(), w.id(), resolution); err != nil {
		t.Fatalf("with Force: got %v", err)
	}
	w.wantState(retrytype.StateSucceeded)
}

func TestMiddleware_FailureAsCauseIsNotFinal(t *testing.T) {
	t.Parallel()
	w := newExternal(t, idempotency.External{Repeat: retryproof.Never()}, ok("done"))
	w.db.fail("", store.Unavailable(errDeclined))
	wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnavailable)
}

func TestServe_KeyReusedWithoutDescribe(t *testing.T) {
	t.Parallel()
	w, _ := newCharges(t, chargeRoute{})
	w.send(req{key: "K1"})
	wantResponse(t, w.send(req{key: "K1", body: `{"amount":1}`}), 422, retrytype.CodeKeyReused)
}

func TestTx_MissingKeyRunsNothing(t *testing.T) {
	t.Parallel()
	w := newTx(t, respondWith(201, nil), deliveryKey)
	wantResponse(t, w.send(req{}), 400, retrytype.CodeKeyMissing)
	w.wantRuns(0)
}
