package idempotency_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

type (
	charge  struct{ Amount int64 }
	receipt struct{ Paid int64 }

	chargeRunner = retryproof.Runner[store.DB, charge, receipt, receipt]
	chargeRoute  = idempotency.Route[charge, receipt]
)

// newCharges serves an operation whose calls return errs in order, and then succeed.
func newCharges(t *testing.T, route chargeRoute, errs ...error) (*fixture, *chargeRunner) {
	t.Helper()
	w := newBase(t, newDB(), idempotency.Config{})

	op, err := retryproof.Define(w.rp, "charge", retryproof.Operation[store.DB, charge, receipt, receipt]{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true,
		Prepare: func(_ context.Context, _ store.DB, in charge) error {
			return pick[error](in.Amount == 0, errDeclined, nil)
		},
		Call: func(_ context.Context, _ string, in charge) (receipt, error) {
			if n := int(w.runs.Add(1)); n <= len(errs) {
				return receipt{}, errs[n-1]
			}
			return receipt{Paid: in.Amount}, nil
		},
	})
	if err != nil {
		t.Fatal(err)
	}

	served := idempotency.Serve(w.keys, op, func(_ *http.Request, scope retrytype.Scope, body charge) (charge, error) {
		if scope != firstScope {
			t.Errorf("decode got scope %v, want %v", scope, firstScope)
		}
		return body, nil
	}, idempotency.WithStatusCheck())
	served.Failed, served.Pending, served.Describe = route.Failed, route.Pending, route.Describe
	w.next = served
	return w, op
}

func TestServe_RecoveryGivesSameResponse(t *testing.T) {
	t.Parallel()
	direct, _ := newCharges(t, chargeRoute{})
	recovered, op := newCharges(t, chargeRoute{}, errUnknown)

	p := problemOf(t, recovered.send(req{key: "K1"}))
	if p.Status != 503 || p.Code != retrytype.CodeUnknown || p.Operation != op.ID(firstScope) {
		t.Errorf("before recovery: got %+v, want 503 unknown with the operation's ID", p)
	}
	recovered.runTasks(time.Minute)

	for _, w := range []*fixture{direct, recovered} {
		resp := w.send(req{key: "K1"})
		wantStored(t, resp, 200, w != direct)
		if got := bodyOf(t, resp); got != `{"Paid":3000}`+"\n" ||
			resp.Header.Get("Content-Type") != "application/json" {
			t.Errorf("got %q %v, want the receipt as JSON", got, resp.Header)
		}
	}
}

func TestServe_CustomPendingFailedAndDescribe(t *testing.T) {
	t.Parallel()
	w, op := newCharges(t, chargeRoute{
		Pending: func(in charge, id retrytype.ID) idempotency.Response {
			return idempotency.Response{Body: fmt.Append(nil, in.Amount, id)}
		},
		Failed: func(in charge, f *retryproof.Failure) idempotency.Response {
			return idempotency.Response{Status: 402, Body: fmt.Append(nil, in.Amount, f.Code)}
		},
		Describe: func(_ context.Context, id retrytype.ID) string { return "about " + string(id) },
	}, errUnknown, errDeclined)
	id := string(op.ID(firstScope))

	resp := w.send(req{key: "K1"})
	if got := bodyOf(t, resp); resp.StatusCode != 202 || got != "3000"+id ||
		resp.Header.Get(idempotency.HeaderExpires) != "" {
		t.Errorf("pending: got %d %q %v", resp.StatusCode, got, resp.Header)
	}

	w.runTasks(time.Minute)
	resp = w.send(req{key: "K1"})
	wantStored(t, resp, 402, true)
	if got := bodyOf(t, resp); got != "3000declined" {
		t.Errorf("failed: got %q", got)
	}

	p := problemOf(t, w.send(req{key: "K1", body: `{"amount":1}`}))
	if p.FirstState != failed || !strings.Contains(p.Detail, "about "+id) {
		t.Errorf("key reused: got %+v", p)
	}
}

func TestServe_OnlyProviderFailureIsStored(t *testing.T) {
	t.Parallel()
	w, _ := newCharges(t, chargeRoute{}, errNotDone, errDeclined)

	wantResponse(t, w.send(req{key: "K1", body: "["}), 400, retrytype.CodeInvalid)
	wantResponse(t, w.send(req{key: "K1", body: "{}"}), 422, retrytype.CodeFailed) // from Prepare
	w.wantNothingStored()
	wantResponse(t, w.send(req{key: "K1"}), 503, retrytype.CodeUnavailable)

	for _, replayed := range []bool{false, true} {
		resp := w.send(req{key: "K1"})
		wantStored(t, resp, 422, replayed)
		wantResponse(t, resp, 422, retrytype.CodeFailed)
	}
	w.wantRuns(2)
}

func TestServe_PrepareFailureIsNotRenderedAsFinal(t *testing.T) {
	t.Parallel()
	w, _ := newCharges(t, chargeRoute{Failed: func(charge, *retryproof.Failure) idempotency.Response {
		return idempotency.Response{Status: 402}
	}})
	wantResponse(t, w.send(req{key: "K1", body: "{}"}), 422, retrytype.CodeFailed)
}

func TestServe_RejectionIsNeverSuccess(t *testing.T) {
	t.Parallel()
	w, _ := newCharges(t, chargeRoute{}, retryproof.NoEffect(retrytype.Reject(retrytype.CodeResultExpired, "the quote expired", nil)))
	wantResponse(t, w.send(req{key: "K1"}), 410, retrytype.CodeResultExpired)
}

// serveInput serves an operation with the input that convert makes, and responds with that input.
// The provider returns w.callErr.
func serveInput[In any](w *fixture, convert func(charge) In, opts ...idempotency.Option) {
	op, err := retryproof.Define(w.rp, "charge", retryproof.Operation[store.DB, In, int64, int64]{
		Repeat:    retryproof.Within(time.Hour),
		SendsOnce: true,
		Call:      func(context.Context, string, In) (int64, error) { return w.runs.Add(1), w.callErr },
	})
	if err != nil {
		w.t.Fatal(err)
	}

	decode := func(_ *http.Request, _ retrytype.Scope, body charge) (In, error) { return convert(body), nil }
	show := func(in In) idempotency.Response { return idempotency.Response{Body: fmt.Append(nil, in)} }

	route := idempotency.Serve(w.keys, op, decode, opts...)
	route.Render = func(in In, _ int64) idempotency.Response { return show(in) }
	route.Failed = func(in In, _ *retryproof.Failure) idempotency.Response { return show(in) }
	route.Pending = func(in In, _ retrytype.ID) idempotency.Response { return show(in) }
	w.next = route
}

func TestServe_ValueThatServerAddsDoesNotChangeReplay(t *testing.T) {
	t.Parallel()
	type stamped struct {
		Amount int64
		At     time.Time
	}

	for status, err := range map[int]error{200: nil, 422: errDeclined, 202: errUnknown} {
		w := newBase(t, newDB(), idempotency.Config{})
		w.callErr = err
		serveInput(w, func(c charge) stamped { return stamped{c.Amount, w.clock.Now()} })
		first := bodyOf(t, w.send(req{key: "K1"}))

		w.clock.Advance(time.Second)
		retry := w.send(req{key: "K1"})
		if got := bodyOf(t, retry); retry.StatusCode != status || got != first {
			t.Errorf("got %d %s, want %d %s", retry.StatusCode, got, status, first)
		}
		w.wantRuns(1)
	}
}

func TestServe_RetryIsReplayedAfterInputTypeChanges(t *testing.T) {
	t.Parallel()
	type v2 struct {
		Currency string
		Amount   int64
	}
	db := newDB()
	before, after := newBase(t, db, idempotency.Config{}), newBase(t, db, idempotency.Config{})
	serveInput(before, func(c charge) charge { return c })
	serveInput(after, func(c charge) v2 { return v2{"USD", c.Amount} })

	wantStored(t, before.send(req{key: "K1"}), 200, false)
	wantStored(t, after.send(req{key: "K1"}), 200, true)
	wantStored(t, after.send(req{key: "K2"}), 200, false)
	wantStored(t, before.send(req{key: "K2"}), 200, true)
}

func TestServe_ZeroDiffersFromAbsent(t *testing.T) {
	t.Parallel()
	w, _ := newCharges(t, chargeRoute{})
	wantStored(t, w.send(req{key: "K1", body: `{"amount":1,"a":1}`}), 200, false)
	wantStored(t, w.send(req{key: "K1", body: `{"a":1.0, "amount":1}`}), 200, true)
	for _, body := range []string{`{"amount":1,"a":1,"tip":0}`, `{"amount":1,"a":1,"capture":false}`} {
		wantResponse(t, w.send(req{key: "K1", body: body}), 422, retrytype.CodeKeyReused)
	}
}

type ownCharge charge

func (c *ownCharge) Fingerprint() retrytype.Fingerprint {
	return retrytype.FingerprintOf(retrytype.Int("amount", c.Amount))
}

func TestServe_FingerprinterDefinesRequest(t *testing.T) {
	t.Parallel()
	w := newBase(t, newDB(), idempotency.Config{})
	serveInput(w, func(c charge) ownCharge { return ownCharge(c) })

	wantStored(t, w.send(req{key: "K1", body: `{"amount":1,"try":1}`}), 200, false)
	wantStored(t, w.send(req{key: "K1", body: `{"amount":1,"try":2}`}), 200, true)
	wantResponse(t, w.send(req{key: "K1", body: `{"amount":2,"try":1}`}), 422, retrytype.CodeKeyReused)
}
