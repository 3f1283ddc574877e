package app_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/retrytype"
)

func withLister(w *world) { w.deps.Lister = w.psp.Client }

// chargeDirectly creates a charge at the processor, bypassing the service.
func (w *world) chargeDirectly(reference retrytype.ID, amount int64) {
	w.t.Helper()
	key, name := fmt.Sprintf("by hand %d", len(w.core.Charges())), idOne.Name(string(reference))
	if _, err := w.psp.Client.Charge(
		w.t.Context(),
		psp.ChargeRequest{Key: key, Reference: name, Amount: amount, Currency: "USD", Method: "pm_1"},
	); err != nil {
		w.t.Fatal(err)
	}
}

// open creates an UNKNOWN payment, for a separate order, that has no charge.
func (w *world) open(key string) retrytype.ID {
	w.t.Helper()
	w.fault(pspemulator.Fault{Do: pspemulator.Error500, When: pspemulator.BeforeEffect})
	want(w.t, w.send(request{key: key, body: strings.Replace(order(3000), `"42"`, `"`+key+`"`, 1)}),
		http.StatusAccepted, "")
	return idOf("u1", key)
}

// reconcile returns all differences as "kind reference", followed by "closed" if resolved.
func (w *world) reconcile(settle bool) (charges, refunds []string) {
	w.t.Helper()
	r, err := w.system.Repair.Reconcile(
		w.t.Context(),
		"reconciliation",
		start.Add(-time.Hour),
		w.clock.Now().Add(time.Hour),
		reconcile.Config{Settle: settle},
	)
	if err != nil {
		w.t.Fatal(err)
	}

	words := func(r reconcile.Report) (out []string) {
		for _, d := range r.Differences {
			reference := ""
			if d.Remote != nil {
				reference = d.Remote.Reference
			}
			if d.Local != nil {
				reference = d.Local.Reference
			}
			out = append(
				out,
				strings.TrimSpace(fmt.Sprintf("%s %s %s", d.Kind, reference, map[bool]string{true: "closed"}[d.Settled])),
			)
		}
		slices.Sort(out)
		return out
	}
	return words(r.Payments), words(r.Refunds)
}

func wantList(t *testing.T, what string, got []string, want ...string) {
	t.Helper()
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("%s:\ngot  %s\nwant %s", what, strings.Join(got, "\n     "), strings.Join(want, "\n     "))
	}
}

// withDifferences returns a world with a payment for each kind of difference, and the differences
// that reconciliation cannot resolve.
func withDifferences(t *testing.T) (*world, []string) {
	t.Helper()
	w := paid(t, withOperators, withLister)
	resolvable := w.open("resolvable")
	w.chargeDirectly(resolvable, 3000)
	unresolved := w.open("unresolved")
	amount := w.open("amount")
	w.chargeDirectly(amount, 2900)
	twice := w.open("twice")
	w.chargeDirectly(twice, 3000)
	w.chargeDirectly(twice, 3000)
	late := w.open("late")
	w.fault(pspemulator.Fault{Do: pspemulator.Decline})
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: "declined", ownOrder: true}), http.StatusAccepted, "")

	missing := w.open("missing")
	wantAction(t, w.succeedWrongly(string(missing), "ch_missing", "confirmed by support"), admin.Done)
	void := idOf("u1", "void")
	wantBodyState(t, w.resolveKey("void"), http.StatusOK, "VOID")
	w.chargeDirectly(void, 3000)
	process, die := w.crashable()
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		_, _ = next(ctx, r)
		die()
		return psp.Charge{}, nil
	})
	dies(w, func() { sendTo(t, process, request{key: "pending", ownOrder: true}) })
	w.psp.set(nil)
	w.clock.Advance(2 * time.Minute)
	w.chargeDirectly(late, 3000)
	w.chargeDirectly("pay_elsewhere", 700)
	w.compare()
	w.awaitCheck()

	return w, []string{
		"unresolved " + string(unresolved),
		"amount-mismatch " + string(amount),
		"duplicate " + string(twice),
		"missing-remote " + string(missing),
		"missing-local pay_elsewhere",
		"outcome-mismatch " + string(void),
		"settled-late " + string(late),
	}
}

func TestReconcile_FindsEveryDifference(t *testing.T) {
	t.Parallel()
	w, open := withDifferences(t)
	var resolvable, closed []string
	for _, key := range []string{"resolvable", "late", "declined", "pending"} {
		difference := "resolvable " + string(idOf("u1", key))
		resolvable, closed = append(resolvable, difference), append(closed, difference+" closed")
	}

	// One refund reaches the processor and one does not.
	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.refund(keyRa, 1000), http.StatusAccepted, "")
	w.refundFault(pspemulator.Fault{Do: pspemulator.LoseRequest})
	want(t, w.refund(keyRb, 500), http.StatusAccepted, "")
	var ra, rb string
	for _, r := range w.shownRefunds().Refunds {
		if r.Amount == 1000 {
			ra = r.ID
		} else {
			rb = r.ID
		}
	}

	before := w.audit()
	charges, refunds := w.reconcile(false)
	wantList(t, "charges", charges, append(resolvable, open...)...)
	wantList(t, "refunds", refunds, "resolvable "+ra, "unresolved "+rb)
	if after := w.audit(); fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("comparing changed %+v to %+v", before, after)
	}

	charges, refunds = w.reconcile(true)
	wantList(t, "charges", charges, append(closed, open...)...)
	wantList(t, "refunds", refunds, "resolvable "+ra+" closed", "unresolved "+rb)
	want(t, w.send(request{key: "resolvable", body: strings.Replace(order(3000), `"42"`, `"resolvable"`, 1), ownOrder: true}),
		http.StatusCreated, "")
	want(t, w.send(request{key: "declined", ownOrder: true}), http.StatusPaymentRequired, "")
	want(t, w.refund(keyRa, 1000), http.StatusCreated, "")
	charges, refunds = w.reconcile(true) // again: the closed ones agree now
	wantList(t, "charges", charges, open...)
	wantList(t, "refunds", refunds, "unresolved "+rb)
	w.deliver()
	w.wantBalance(12_000 + 3000 + 4*3000 - 1000) // K1, resolvable, late, pending, missing; the refund
	kept := w.evidence(idOf("u1", "resolvable"))
	if len(kept) != 1 || kept[0].Actor != "reconciliation" ||
		!strings.Contains(kept[0].Detail, "USD 30.00, created 2026-03-04T05:06:07Z") {
		t.Errorf("got %+v, want the listed entry as evidence", kept)
	}
	if a := w.audit(); a.WrongBalance != 0 || a.WrongRefunded != 0 {
		t.Errorf("got %+v", a)
	}

	w.clock.Advance(10 * time.Second)
	w.resolve(1) // the unresolved refund, whose retry now succeeds
	w.wantState(keyK1, retrytype.StateSucceeded)
}

func TestReconcile_ReadsAllPages(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	const many = 1100
	for i := range many {
		want(t, w.send(request{key: fmt.Sprintf("key-%d", i), amount: int64(i + 50), ownOrder: true}), http.StatusCreated, "")
		if i%3 == 0 {
			w.clock.Advance(time.Second)
		}
	}

	last := w.open("last") // only the local listing can find it
	r, err := w.system.Repair.Reconcile(t.Context(), "reconciliation", start, w.clock.Now().Add(time.Second), reconcile.Config{})
	if err != nil || r.Payments.Local != many+1 || r.Payments.Remote != many || len(r.Payments.Differences) != 1 ||
		r.Refunds.Open() {
		t.Fatalf("got %d and %d, %d differences, %v, want %d each and the last", r.Payments.Local,
			r.Payments.Remote, len(r.Payments.Differences), err, many)
	}
	if d := r.Payments.Differences[0]; d.Kind != reconcile.Unresolved || d.Local.Reference != string(last) {
		t.Errorf("got %+v, want the last one unresolved", d)
	}
}

func TestReconcile_OperatorEndpoint(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withOperators, withLister)
	id := w.open("resolvable")
	w.chargeDirectly(id, 3000)
	const path = "/admin/reconcile.json"
	for _, body := range []string{
		" ", "{}", `{"reason":"x","from":"2026-03-04T00:00:00Z"}`, `{"reason":"x","from":"2026-03-05T00:00:00Z","to":"2026-03-04T00:00:00Z"}`, `{"reason":"x","from":"2026-03-04T00:00:00Z","to":"2026-03-04T00:00:00Z"}`,
		`{"reason":"x","from":"2026-03-01T00:00:00Z","to":"2026-05-01T00:00:00Z"}`, `{"reason":"x","from":"today","to":"2026-03-05T00:00:00Z"}`, `{"reason":"x","from":"2026-03-04T00:00:00Z","to":"2026-03-05T00:00:00Z","fix":"true"}`,
		`{"day":"2026-03-04"}`, `{"reason":"x","day":"4 March"}`, `{"reason":"x","day":"2026-03-04","settle":"yes"}`,
		`{"reason":"x","day":"2026-03-04","to":"2026-03-05T00:00:00Z"}`,
	} {
		want(t, w.asOperator(request{path: path, body: body}), http.StatusBadRequest, retrytype.CodeInvalid)
	}

	got := w.asOperator(
		request{path: path, body: `{"reason":"x","from":"2026-03-04T00:00:00Z","to":"2026-03-05T00:00:00Z","settle":"true"}`},
	)
	want(t, got, http.StatusOK, "")
	var r struct{ Payments, Refunds reconcile.Report }
	if err := json.Unmarshal(
		[]byte(got.body),
		&r,
	); err != nil || r.Payments.Settled != 1 || r.Refunds.Settled != 0 ||
		r.Payments.Open() {
		t.Errorf("got %s, %v, want the payment resolved", got.body, err)
	}

	without := newWorld(t, withOperators)
	want(t, without.asOperator(request{path: path, body: `{"reason":"x","from":"2026-03-04T00:00:00Z","to":"2026-03-05T00:00:00Z"}`}),
		http.StatusBadRequest, retrytype.CodeInvalid)
}

func TestReconcile_ReportsSettleErrors(t *testing.T) {
	t.Parallel()
	reject := false
	w := newWorld(t, withOperators, withLister, func(w *world) {
		w.deps.DB = faultyDB{DB: w.store, before: func(op string) error {
			if op == opTransition && reject {
				reject = false
				return retrytype.Reject(retrytype.CodeInvalid, "no row like this", nil)
			}
			return nil
		}}
	})
	w.chargeDirectly(w.open("a"), 3000)
	w.chargeDirectly(w.open("b"), 3000)
	reject = true
	got := w.asOperator(
		request{
			path: "/admin/reconcile.json",
			body: `{"reason":"x","from":"2026-03-04T00:00:00Z","to":"2026-03-05T00:00:00Z","settle":"true"}`,
		},
	)
	want(t, got, http.StatusOK, "")
	var r repair.Reconciliation
	if err := json.Unmarshal(
		[]byte(got.body),
		&r,
	); err != nil || r.Payments.Settled != 1 || r.Payments.Failed != 1 ||
		!r.Payments.Open() {
		t.Fatalf("got %s, %v, want one resolved and one failure", got.body, err)
	}
	if d := r.Payments.Differences; len(d) != 2 || d[0].Settled || !strings.Contains(d[0].Error, "no row like this") ||
		!d[1].Settled ||
		d[1].Error != "" {
		t.Errorf("got %s, want the error at the first one", got.body)
	}
	if w.log.lines("settled=1 failed=1") != 1 {
		t.Error("the log does not count it")
	}
}

func TestReconcile_SlowChargeLeavesNothingOpen(t *testing.T) {
	t.Parallel()
	for _, delay := range []time.Duration{2 * time.Minute, 5 * time.Hour} {
		w := newWorld(t, withLister)
		w.fault(pspemulator.Fault{Do: pspemulator.LoseRequest})
		want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
		w.clock.Advance(delay)
		w.recoverFor(time.Minute)
		w.wantCharges(1)

		got, err := w.system.Repair.Reconcile(t.Context(), "alice", start, start.Add(time.Hour), reconcile.Config{})
		if err != nil || got.Payments.Local != 1 || got.Payments.Open() {
			t.Errorf("charged after %v: got %+v, %v, want nothing open", delay, got.Payments, err)
		}
	}
}

func TestReconcile_PendingRefundLeavesNothingOpen(t *testing.T) {
	t.Parallel()
	w := paid(t, withLister)
	w.pendingRefund(day)
	if got := w.reconcileAll(false).Refunds; got.Local != 1 || got.Open() {
		t.Errorf("got %+v, want nothing open", got)
	}
}
