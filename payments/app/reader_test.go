package app_test

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/repair"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
	"github.com/retryproof/retryproof/store/memory"
)

func second(n float64) time.Time {
	return start.Add(time.Duration(n * float64(time.Second)).Round(time.Microsecond)).UTC()
}

func put[T any](t *testing.T, db store.DB, table *store.Table[T], row T) {
	t.Helper()
	err := db.Update(t.Context(), store.Op{Decide: func(tx *store.Tx) error {
		table.Put(tx, &row)
		return nil
	}})
	if err != nil {
		t.Fatal(err)
	}
}

func TestReader_RowsHoldRequestAndOutcome(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(request{key: keyK1}), http.StatusAccepted, "")
	w.at(1)
	w.resolve(1)

	w.at(2)
	w.psp.setRefund(func(_ context.Context, r psp.RefundRequest, _ refunding) (psp.Refund, error) {
		w.at(3)
		return psp.Refund{
			ID:          "re_1",
			Reference:   r.Reference,
			Amount:      r.Amount,
			Currency:    r.Currency,
			State:       psp.Failed,
			FailureCode: "expired_card",
		}, nil
	})
	want(t, w.refundAll(), http.StatusPaymentRequired, "")

	wantPayment := payments.Payment{
		ID:             idOf("u1", keyK1),
		Installation:   idOne,
		Caller:         "u1",
		IdempotencyKey: keyK1,
		OrderID:        "42",
		MerchantID:     "m1",
		Amount:         3000,
		Currency:       "USD",
		Method:         "pm_1",
		State:          retrytype.StateSucceeded,
		ChargeID:       chargeID(t, w),
		CreatedAt:      second(0),
		UpdatedAt:      second(1),
	}
	if got := w.wantState(keyK1, retrytype.StateSucceeded); got != wantPayment {
		t.Errorf("got  %+v\nwant %+v", got, wantPayment)
	}

	wantRefund := payments.Refund{
		ID:           idOfRefundAll,
		Installation: idOne,
		PaymentID:    wantPayment.ID,
		Caller:       "u1",
		Amount:       3000,
		Currency:     "USD",
		State:        retrytype.StateFailed,
		RefundID:     "re_1",
		FailureCode:  "expired_card",
		CreatedAt:    second(2),
		UpdatedAt:    second(3),
	}

	got, err := payments.NewReader(w.store).Refunds(t.Context(), wantPayment.ID)
	if err != nil || !slices.Equal(got, []payments.Refund{wantRefund}) {
		t.Errorf("got  %+v, %v\nwant %+v", got, err, wantRefund)
	}
}

// The reservation must check the payment inside its transaction, not rely on the handler's read.
func TestRefund_ReservationRechecksPayment(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*payments.Payment){
		"pending":   func(p *payments.Payment) { p.State = retrytype.StatePending },
		"failed":    func(p *payments.Payment) { p.State = retrytype.StateFailed },
		"void":      func(p *payments.Payment) { p.State = retrytype.StateVoid },
		"exhausted": func(p *payments.Payment) { p.Refunded = 2001 },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := paid(t)
			changed := w.wantState(keyK1, retrytype.StateSucceeded)
			change(&changed)

			w.deps.DB = faultyDB{DB: w.store, before: func(op string) error {
				if op == opBegin {
					put(t, w.store, payments.PaymentsTable, changed)
				}
				return nil
			}}
			w.system = w.process(w.deps)

			want(t, w.refund(keyRa, 1000), http.StatusUnprocessableEntity, retrytype.CodeLimitExceeded)
			w.wantProcessorRefunded(0)
		})
	}
}

// A released key is claimed by a takeover, which must reserve like a first request.
func TestRefund_ReleasedKeyReservesAgain(t *testing.T) {
	t.Parallel()
	w := paid(t)
	w.refundFault(pspemulator.Fault{Do: pspemulator.RateLimited})
	want(t, w.refund(keyRa, 2000), http.StatusServiceUnavailable, retrytype.CodeUnavailable)

	want(t, w.refund(keyRa, 3001), http.StatusUnprocessableEntity, retrytype.CodeLimitExceeded)
	want(t, w.refund(keyRa, 500), http.StatusCreated, "")
	w.wantRefunds(500, map[retrytype.State]int64{retrytype.StateSucceeded: 1})
}

// allPages joins the IDs of all pages of a list.
func allPages[T any](t *testing.T, id func(T) retrytype.ID, next func(after T) ([]T, error)) string {
	t.Helper()
	var ids []string
	var last T
	for len(ids) < 99 {
		page, err := next(last)
		if err != nil {
			t.Fatal(err)
		}
		if len(page) == 0 {
			break
		}
		for _, last = range page {
			ids = append(ids, string(id(last)))
		}
	}
	return strings.Join(ids, " ")
}

// listFixture returns a reader for payments of order 7 and their refunds, some with equal times.
func listFixture(t *testing.T) payments.Reader {
	t.Helper()
	db := memory.New()
	for id, at := range map[retrytype.ID]float64{"z": 1, "10": 2, "9": 2, "B": 2, "a": 2, "y": 2.000001, "c": 3, "x": 4} {
		put(
			t,
			db,
			payments.PaymentsTable,
			payments.Payment{ID: id, Caller: "u1", MerchantID: "m1", OrderID: "7", CreatedAt: second(at)},
		)
		put(t, db, payments.RefundsTable, payments.Refund{ID: id, CreatedAt: second(at)})
	}

	put(
		t,
		db,
		payments.PaymentsTable,
		payments.Payment{ID: "other", Caller: "u2", MerchantID: "m1", OrderID: "7", CreatedAt: second(5)},
	)
	return payments.NewReader(db)
}

func TestReader_PagesByCreationTimeAndID(t *testing.T) {
	t.Parallel()
	reader := listFixture(t)
	paymentID := func(p payments.Payment) retrytype.ID { return p.ID }
	refundID := func(r payments.Refund) retrytype.ID { return r.ID }

	for _, c := range []struct {
		from, to float64
		want     string
	}{
		{1, 5, "z 10 9 B a y c x"},
		{1.000001, 4, "10 9 B a y c"},
		{2, 2.000001, "10 9 B a"},
		{2.000001, 2.000002, "y"},
		{2, 2, ""},
		{3, 1, ""},
		{2.5, 3, ""},
	} {
		for limit := 1; limit < 10; limit++ {
			for _, q := range []payments.Query{{}, {Caller: "u1", MerchantID: "m1", OrderID: "7"}} {
				got := allPages(t, paymentID, func(after payments.Payment) ([]payments.Payment, error) {
					q.From, q.To, q.After, q.Limit = second(c.from), second(c.to), after, limit
					return reader.Payments(t.Context(), q)
				})
				if got != c.want {
					t.Errorf("payments %+v: got %q, want %q", q, got, c.want)
				}
			}

			got := allPages(t, refundID, func(after payments.Refund) ([]payments.Refund, error) {
				return reader.RefundsBetween(t.Context(), second(c.from), second(c.to), after, limit)
			})
			if got != c.want {
				t.Errorf("refunds in [%v, %v), limit %d: got %q, want %q", c.from, c.to, limit, got, c.want)
			}
		}
	}

	early := payments.Payment{ID: "z", CreatedAt: second(1)}
	page, err := reader.Payments(t.Context(), payments.Query{From: second(3), After: early, Limit: 1})
	if err != nil || len(page) != 1 || page[0].ID != "c" {
		t.Errorf("After before From: got %+v, %v, want c", page, err)
	}
}

func TestReader_RejectsFilterThatItCannotApply(t *testing.T) {
	t.Parallel()
	reader := listFixture(t)
	for _, q := range []payments.Query{
		{Limit: 1, MerchantID: "m1"},
		{Limit: 1, Key: "k", Caller: "u1"},
		{Limit: 1, Key: "k", OrderID: "7"},
	} {
		if _, err := reader.Payments(t.Context(), q); retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("%+v: got %v, want CodeInvalid", q, err)
		}
	}
}

func TestReader_RequiresLimit(t *testing.T) {
	t.Parallel()
	reader := listFixture(t)
	_, paymentsErr := reader.Payments(t.Context(), payments.Query{})
	_, refundsErr := reader.RefundsBetween(t.Context(), start, start, payments.Refund{}, 0)

	for _, err := range []error{paymentsErr, refundsErr} {
		if retrytype.CodeOf(err) != retrytype.CodeInvalid {
			t.Errorf("got %v, want CodeInvalid", err)
		}
	}
}

func TestHops_CountsAccumulateAcrossFlushes(t *testing.T) {
	t.Parallel()
	w := paid(t)
	for at := range 3 {
		w.at(float64(at))
		w.send(request{key: keyK1})
		w.send(request{key: keyK1})
		if err := w.flushHops(); err != nil {
			t.Fatal(err)
		}
	}

	got := hopsOf(t, w, keyK1)["payment API"]
	if got.Counts["retries served"] != 6 || got.LastAt == nil || !got.LastAt.Equal(second(2)) {
		t.Errorf("got %+v, want 6 retries, the last at 2 s", got)
	}
}

// corrupted is a database whose listings add 1 to one column of one table.
type corrupted struct {
	store.DB
	table, column string
}

func (c corrupted) List(ctx context.Context, l store.List) ([]store.Row, error) {
	rows, err := c.DB.List(ctx, l)
	if l.Table.Name == c.table {
		for n := range rows {
			rows[n] = slices.Clone(rows[n])
			rows[n][columnIndex(l.Table, c.column)].Int++
		}
	}
	return rows, err
}

func TestAudit_CountsAndDetectsCorruption(t *testing.T) {
	t.Parallel()
	w := crashedAfterRefund(t)
	want(t, w.refund(keyRb, 500), http.StatusCreated, "")
	w.open("unknown")
	w.deliver()

	type states = map[retrytype.State]int64
	clean := repair.AuditReport{
		ByState:           states{retrytype.StateSucceeded: 1, retrytype.StateUnknown: 1},
		RefundsByState:    states{retrytype.StateSucceeded: 1, retrytype.StatePending: 1},
		Credits:           1,
		CreditSum:         3000,
		Debits:            1,
		DebitSum:          500,
		SucceededSum:      3000,
		RefundedSum:       500,
		NotificationsSent: 2,
	}
	if got := w.audit(); fmt.Sprint(got) != fmt.Sprint(clean) {
		t.Errorf("got  %+v\nwant %+v", got, clean)
	}

	for _, c := range []struct {
		table, column string
		want          [2]int64 // WrongRefunded, WrongBalance
	}{
		{"payments", "refunded", [2]int64{2, 0}},
		{"balances", "amount", [2]int64{0, 1}},
		{"postings", "amount", [2]int64{0, 1}},
	} {
		a, err := repair.Audit(t.Context(), corrupted{w.store, c.table, c.column})
		if got := [2]int64{a.WrongRefunded, a.WrongBalance}; err != nil || got != c.want {
			t.Errorf("%s.%s: got %v, %v, want %v", c.table, c.column, got, err, c.want)
		}
	}
}
