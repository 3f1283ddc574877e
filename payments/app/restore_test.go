package app_test

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/extend"
	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

// backUp copies the database. restore puts the copy back under the running process, which is harder
// to detect than a restart.
func (w *world) backUp() (restore func()) {
	w.t.Helper()
	ctx, saved := w.t.Context(), map[*store.Schema][]store.Row{}
	check := func(err error) {
		if err != nil {
			w.t.Fatal(err)
		}
	}

	check(repair.Initialize(ctx, w.store, w.clock.Now()))
	for _, table := range app.Tables() {
		rows, err := w.store.List(ctx, store.List{Table: table, Limit: 1 << 20})
		check(err)
		saved[table] = rows
	}

	return func() {
		check(store.Empty(ctx, w.store, app.Tables()))
		check(w.store.Update(ctx, store.Op{Decide: func(tx *store.Tx) error {
			for table, rows := range saved {
				for _, row := range rows {
					tx.SetRow(table.Of(row), row)
				}
			}
			return nil
		}}))
	}
}

// runTask runs one step of a background task.
func (w *world) runTask(name string) {
	w.t.Helper()
	if err := w.tryTask(name); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) tryTask(name string) error {
	for _, task := range extend.Tasks(w.system.Client()) {
		if task.Name != name {
			continue
		}
		if _, err := task.RunOnce(w.t.Context()); err != nil {
			return err
		}
	}
	return nil
}

// compare lets the comparison become due, and runs it again after the wait that follows a loss.
func (w *world) compare() {
	w.t.Helper()
	for range 2 {
		w.clock.Advance(10 * time.Second)
		w.runTask("compare")
	}
}

func lostRefund(key string) request {
	return request{path: "/payments/" + string(idOf("u1", keyK1)) + "/refunds", key: key, body: `{"amount":1000}`}
}

// losePayment pays and refunds 1000, waits, and then restores an earlier backup.
func losePayment(t *testing.T, wait time.Duration, tune ...func(*world)) (w *world, payment, refund response) {
	t.Helper()
	w = newWorld(t, append(tune, withLister)...)
	restore := w.backUp()

	payment, refund = w.send(request{key: keyK1}), w.send(lostRefund(keyK2))
	want(t, payment, http.StatusCreated, "")
	want(t, refund, http.StatusCreated, "")
	w.deliver()

	w.clock.Advance(wait)
	w.compare()
	restore()
	w.clock.Advance(time.Second)
	w.wantBalance(12_000)
	return w, payment, refund
}

func (w *world) wantRebuilt() {
	w.t.Helper()
	w.compare()
	w.deliver()

	w.wantCharges(1)
	w.wantBalance(14_000)
	p := w.wantState(keyK1, retrytype.StateSucceeded)
	if n := len(w.core.Refunds()); n != 1 || p.Refunded != 1000 || p.Caller != "u1" || p.OrderID != "42" {
		w.t.Errorf("got %+v and %d refunds, want the original payment and one refund", p, n)
	}
}

func TestRestore_NoVoidAndNoSecondCharge(t *testing.T) {
	t.Parallel()
	for _, wait := range []time.Duration{20 * time.Second, 25 * time.Hour, 40 * 24 * time.Hour} {
		t.Run(fmt.Sprint("resolve after ", wait), func(t *testing.T) {
			t.Parallel()
			w, _, _ := losePayment(t, wait)
			w.awaitCheck()
			for _, r := range []request{
				{path: "/payments/resolve", key: keyK1},
				{path: lostRefund("").path + "/resolve", key: keyK2},
			} {
				if got := w.send(r); got.status != http.StatusOK || !strings.Contains(got.body, `"SUCCEEDED"`) {
					t.Errorf("%s: got %d %s, want SUCCEEDED", r.path, got.status, got.body)
				}
			}
			w.wantRebuilt()
		})

		t.Run(fmt.Sprint("retry after ", wait), func(t *testing.T) {
			t.Parallel()
			w, payment, refund := losePayment(t, wait)
			w.awaitCheck()
			if got := w.send(request{key: keyK1}); got.body != payment.body {
				t.Errorf("payment: got %d %s, want %s", got.status, got.body, payment.body)
			}
			if got := w.send(lostRefund(keyK2)); got.body != refund.body {
				t.Errorf("refund: got %d %s, want %s", got.status, got.body, refund.body)
			}
			w.wantRebuilt()
		})

		t.Run(fmt.Sprint("no client after ", wait), func(t *testing.T) {
			t.Parallel()
			w, payment, _ := losePayment(t, wait)
			w.wantRebuilt()
			w.wantMetric("retryproof_rebuilt_total ", 2)

			wantSame(t, w.send(request{key: keyK1}), payment)
			want(t, w.send(request{key: keyK1, amount: 500}), http.StatusUnprocessableEntity, retrytype.CodeKeyReused)
			w.wantCalls(1)
			if got := w.wantState(keyK1, retrytype.StateSucceeded).CreatedAt; !got.Equal(start) {
				t.Errorf("created at %v, want the original time %v", got, start)
			}
		})
	}
}

func TestRestore_KeyStoreOutlivesTheRecord(t *testing.T) {
	t.Parallel()
	w, payment, _ := losePayment(t, time.Minute, func(w *world) { w.deps.KeyStore = memory.New() })
	w.awaitCheck()
	wantSame(t, w.send(request{key: keyK1}), payment)
	w.wantRebuilt()
}

func TestRestore_WebhookOfRefundRebuildsItsPayment(t *testing.T) {
	t.Parallel()
	w, _, _ := losePayment(t, time.Minute)
	for _, payload := range w.webhooks() {
		if strings.Contains(string(payload), `"refund.created"`) {
			wantWebhook(t, w.post(payload), "applied")
		}
	}
	w.wantMetric("retryproof_rebuilt_total ", 2)
	w.wantRebuilt()
}

func TestRestore_ReconciliationBooksEveryPage(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it needs several pages of charges; set -short=false")
	}

	const lost = 150
	pay := func(w *world) {
		for i := range lost {
			want(t, w.send(request{key: fmt.Sprint("key-", i), amount: 100, ownOrder: true}), http.StatusCreated, "")
		}
	}

	for name, book := range map[string]func(*world){
		"comparison": func(w *world) { w.compare() },
		"reconciliation": func(w *world) {
			got, err := w.system.Repair.Reconcile(t.Context(), "olga", start, start.Add(time.Hour), reconcile.Config{Settle: true})
			if err != nil || got.Payments.Settled != lost || got.Payments.Open() {
				t.Errorf("got %d booked, %v, want %d", got.Payments.Settled, err, lost)
			}
		},
	} {
		w := newWorld(t, withLister)
		restore := w.backUp()
		pay(w)
		restore()

		book(w)
		if got := w.audit().ByState[retrytype.StateSucceeded]; got != lost {
			t.Errorf("%s: got %d payments, want %d", name, got, lost)
		}

		w.compare() // a credit starts a notification, so it waits for the check
		w.deliver()
		w.wantBalance(12_000 + lost*100)
		w.wantCalls(lost)
	}
}

// Recovery must not send an expired key, although the record is new to this database.
func TestRestore_ProcessingChargeIsNotSentAgain(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	restore := w.backUp()
	w.fault(pspemulator.Fault{Do: pspemulator.Processing, By: 30 * time.Hour})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	restore()

	w.clock.Advance(25 * time.Hour)
	w.compare()
	w.clock.Advance(time.Minute)
	w.resolve(0)

	w.clock.Advance(6 * time.Hour)
	w.resolve(1)
	w.wantCalls(1)
	w.wantState(keyK1, retrytype.StateSucceeded)
}

func TestRestore_DeclineStaysFinal(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	restore := w.backUp()
	w.fault(pspemulator.Fault{Do: pspemulator.Decline})
	declined := w.send(request{key: keyK1})
	restore()

	w.clock.Advance(25 * time.Hour)
	wantUnchecked(t, w.send(request{key: keyK1}))
	w.awaitCheck()
	wantSame(t, w.send(request{key: keyK1}), declined)
	w.wantCharges(0)
}

func TestRestore_WithoutBackupNeedsTheClientOrAnOperator(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	w.backUp()
	id := refOf("u1", keyK1)
	r := psp.ChargeRequest{Key: idOne.ProviderKey(idOf("u1", keyK1), retrytype.KeyCompact), Reference: id, Amount: 3000, Currency: "USD", Method: "pm_1"}
	if _, err := w.psp.Client.Charge(t.Context(), r); err != nil {
		t.Fatal(err)
	}

	// Later payments move the comparison past the charge.
	for i := range 2 {
		w.clock.Advance(25 * time.Hour)
		w.awaitCheck()
		want(t, w.send(request{key: fmt.Sprint("later-", i), ownOrder: true}), http.StatusCreated, "")
		w.compare()
	}
	w.wantMetric("retryproof_psp_conflicts_total ", 1)

	want(t, w.send(request{path: "/payments/resolve", key: keyK1}), http.StatusServiceUnavailable, retrytype.CodeUnknown)
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	w.wantCharges(3)
}

// unlistable is a Lister whose charges cannot be listed while down is true.
type unlistable struct {
	payments.Lister
	down *bool
}

func (l unlistable) List(ctx context.Context, from, to time.Time, after string, n int) ([]psp.Charge, string, error) {
	if *l.down {
		return nil, "", errNoResponse
	}
	return l.Lister.List(ctx, from, to, after, n)
}

func TestResolve_VoidsOnlyAfterCheckingTheProcessor(t *testing.T) {
	t.Parallel()
	down := true
	w := newWorld(t, func(w *world) { w.deps.Lister = unlistable{w.psp.Client, &down} })
	resolve := request{path: "/payments/resolve", key: keyK1}
	want(t, w.send(resolve), http.StatusServiceUnavailable, retrytype.CodeUnavailable)

	down = false
	if got := w.send(resolve); !strings.Contains(got.body, `"VOID"`) {
		t.Errorf("got %d %s, want VOID", got.status, got.body)
	}
}

func TestBackup_HidesTheBuyerAndIsBoundToItsCharge(t *testing.T) {
	t.Parallel()
	const buyer = "ann@example.com"
	w := newWorld(t, withLister)
	w.tokens.set("t-ann", buyer)
	want(t, w.send(request{token: "t-ann", key: keyK1}), http.StatusCreated, "")

	charges, _, err := w.psp.List(t.Context(), start, start.Add(time.Hour), "", 0)
	if err != nil || len(charges) != 1 {
		t.Fatalf("got %v, %v, want one charge", charges, err)
	}
	sealed, _ := base64.RawURLEncoding.DecodeString(charges[0].Backup)
	if sent := string(sealed) + string(w.webhooks()[0]); strings.Contains(sent, buyer) || strings.Contains(sent, keyK1) {
		t.Errorf("the processor can read the buyer or the key: %q", sent)
	}

	forged := psp.ChargeRequest{Key: "k", Reference: refOf("u1", keyK2), Amount: 3000, Currency: "USD", Method: "pm_1"}
	forged.Backup = charges[0].Backup
	if _, err := w.psp.Client.Charge(t.Context(), forged); err != nil {
		t.Fatal(err)
	}
	w.compare()
	w.wantMetric("retryproof_rebuilt_total ", 0)
	w.wantMetric("retryproof_psp_conflicts_total ", 1)
}

func TestReconcileOnce_RunsDailyInOneProcess(t *testing.T) {
	t.Parallel()
	w := newWorld(t, withLister)
	other := w.process(w.deps)
	wantDays := func(s *app.App, want int) {
		t.Helper()
		if got, err := s.ReconcileOnce(t.Context()); got != want || err != nil {
			t.Errorf("got %d days, %v, want %d", got, err, want)
		}
	}
	wantDays(w.system, 0)

	// One payment is lost, and another is charged a second time behind the service's back.
	want(t, w.send(request{key: keyK2, ownOrder: true}), http.StatusCreated, "")
	again := psp.ChargeRequest{Key: "k", Reference: refOf("u1", keyK2), Amount: 3000, Currency: "USD", Method: "pm_1"}
	if _, err := w.psp.Client.Charge(t.Context(), again); err != nil {
		t.Fatal(err)
	}
	restore := w.backUp()
	want(t, w.send(request{key: keyK1}), http.StatusCreated, "")
	restore()
	wantDays(w.system, 0)

	w.clock.Advance(24 * time.Hour)
	wantDays(other, 1)
	wantDays(w.system, 0)
	w.wantState(keyK1, retrytype.StateSucceeded)
	w.wantMetric("retryproof_psp_conflicts_total ", 1)
}
