package app_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/psp"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// sale is a payment of 3000 that m1 creates for its customer ann. extra adds members to the body.
func sale(key, order, method string, extra ...string) request {
	body := fmt.Sprintf(`{"order_id":%q,"amount":3000,"currency":"USD","payment_method":%q,"buyer":"ann"%s}`,
		order, method, strings.Join(append([]string{""}, extra...), ","))
	return request{token: "t-m1", key: key, body: body}
}

func salePath(key string) string { return "/payments/" + string(idOf("merchant m1", key)) }

// shopOnly configures a service without buyer tokens and push.
func shopOnly(w *world) { w.config.API.Authenticate, w.deps.Push = nil, nil }

func TestMerchantPayment_NeedsNoBuyerTokensOrPush(t *testing.T) {
	t.Parallel()
	w := newWorld(t, shopOnly)
	first := w.send(sale(keyK1, "42", "pm_1"))
	want(t, first, 201, "")
	if !strings.Contains(first.body, `"merchant_id":"m1","buyer":"ann"`) {
		t.Errorf("got %s, want the token's merchant and the buyer", first.body)
	}
	wantSame(t, w.send(sale(keyK1, "42", "pm_1", `"merchant_id":"m1"`, `"sent_at":7`, `"customer":null`)), first)
	want(t, w.send(request{path: "/payments/resolve", token: "t-m1", key: keyK1}), 200, "")

	w.deliver()
	w.wantBalance(15_000)
	w.at(1)
	replayed, err := w.system.Repair.Replay(t.Context(), start, w.clock.Now())
	if err != nil || replayed.Events != 1 || replayed.Applied != 0 {
		t.Errorf("replay: got %+v, %v, want one event that was already applied", replayed, err)
	}
}

func TestMerchantPayment_BuyerIsUnrelatedToBuyerTokens(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	payment := sale(keyK1, "42", "pm_1")
	payment.body = strings.Replace(payment.body, "ann", "u1", 1)
	want(t, w.send(payment), 201, "")
	w.deliver()

	want(t, w.get(salePath(keyK1)), 404, retrytype.CodeNotFound)
	want(t, w.send(request{path: salePath(keyK1) + "/cancel"}), 404, retrytype.CodeNotFound)
	w.wantScreen(0, 0)
}

func TestMerchantPayment_PassesOnAndFingerprintsDetails(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	var got psp.ChargeRequest
	w.psp.set(func(ctx context.Context, r psp.ChargeRequest, next charging) (psp.Charge, error) {
		got = r
		return next(ctx, r)
	})

	details := []string{`"customer":"cus_m1_ann"`, `"description":"Tea"`, `"receipt_email":"ann@example.com"`}
	want(t, w.send(sale(keyK1, "42", "pm_1", details...)), 201, "")
	if got.Customer != "cus_m1_ann" || got.Description != "Tea" || got.ReceiptEmail != "ann@example.com" {
		t.Errorf("the processor got %+v", got)
	}

	want(t, w.send(sale(keyK1, "42", "pm_1", details...)), 201, "")

	for i := range details {
		fewer := slices.Delete(slices.Clone(details), i, i+1)
		want(t, w.send(sale(keyK1, "42", "pm_1", fewer...)), 422, retrytype.CodeKeyReused)
	}
	other := sale(keyK1, "42", "pm_1", details...)
	other.body = strings.Replace(other.body, `"ann"`, `"bob"`, 1)
	want(t, w.send(other), 422, retrytype.CodeKeyReused)
}

func TestMerchantPayment_RejectsBadInputBeforeCharge(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for _, member := range []string{
		`"capture_method":"manual"`, `"captureMethod":"manual"`, `"confirm":false`,
		`"transfer_data":{"destination":"acct_1"}`, `"setup_future_usage":"off_session"`,
		`"customer":7`, `"receipt_email":"ann"`, `"receipt_email":"Ann <ann@example.com>"`,
		`"description":"a\u0000"`, `"description":"` + strings.Repeat("x", 1001) + `"`,
	} {
		want(t, w.send(sale(keyK1, "42", "pm_1", member)), 400, retrytype.CodeInvalid)
	}

	want(t, w.send(sale(keyK1, "42", "pm_1", `"merchant_id":"m2"`)), 403, retrytype.CodeForbidden)
	want(t, w.send(request{token: "t-m1", key: keyK1}), 400, retrytype.CodeInvalid) // no buyer
	for _, member := range []string{`"buyer":"u2"`, `"customer":"cus_m1_ann"`, `"capture_method":"manual"`} {
		body := strings.Replace(order(3000), "{", "{"+member+",", 1)
		want(t, w.send(request{key: keyK1, body: body}), 400, retrytype.CodeInvalid)
	}
	w.wantNothing()
}

func TestPayment_UnknownMerchantIsRejectedButRetriesAreNot(t *testing.T) {
	t.Parallel()
	known := true
	w := newWorld(t, func(w *world) { w.deps.IsMerchant = func(string) bool { return known } })
	first := w.send(request{key: keyK1})

	known = false
	wantSame(t, w.send(request{key: keyK1}), first)
	want(t, w.send(request{key: keyK2}), 400, retrytype.CodeInvalid)
	w.wantCalls(1)
}

func TestLiveOrder_ConcurrentKeysChargeOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	statuses := make([]int, 20)
	var requests sync.WaitGroup
	for i := range statuses {
		system := w.process(w.deps)
		requests.Go(func() { statuses[i] = sendTo(t, system, sale(fmt.Sprint("k", i), "42", "pm_1")).status })
	}
	requests.Wait()

	slices.Sort(statuses)
	if statuses[0] != 201 || statuses[1] != 409 || statuses[19] != 409 {
		t.Errorf("got %v, want one 201 and otherwise 409", statuses)
	}
	w.wantCalls(1)

	other := sale(keyK1, "42", "pm_1")
	other.token = "t-m2"
	want(t, w.send(other), 201, "")
}

func TestLiveOrder_IsReleasedOnlyByAFinalOutcome(t *testing.T) {
	t.Parallel()
	refund := func(w *world, key string, amount int) response {
		body := fmt.Sprintf(`{"amount":%d}`, amount)
		return w.send(request{path: salePath(keyK1) + "/refunds", token: "t-m1", key: key, body: body})
	}

	for name, c := range map[string]struct {
		first func(t *testing.T, w *world)
		want  int
	}{
		"declined": {want: 201, first: func(t *testing.T, w *world) {
			want(t, w.send(sale(keyK1, "42", "pm_declined")), 402, "")
		}},
		"never sent": {want: 201, first: func(t *testing.T, w *world) {
			w.psp.set(func(context.Context, psp.ChargeRequest, charging) (psp.Charge, error) {
				return psp.Charge{}, retrytype.Reject(retrytype.CodeUnavailable, "connection refused", nil)
			})
			want(t, w.send(sale(keyK1, "42", "pm_1")), 503, retrytype.CodeUnavailable)
			w.psp.set(nil)
		}},
		"unknown": {want: 409, first: func(t *testing.T, w *world) {
			w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
			want(t, w.send(sale(keyK1, "42", "pm_1")), 202, "")
		}},
		"partly refunded": {want: 409, first: func(t *testing.T, w *world) {
			w.send(sale(keyK1, "42", "pm_1"))
			want(t, refund(w, "a", 1000), 201, "")
		}},
		"refund unknown": {want: 409, first: func(t *testing.T, w *world) {
			w.send(sale(keyK1, "42", "pm_1"))
			w.fault(pspemulator.Fault{Operation: pspemulator.OperationRefund, Do: pspemulator.LoseReply})
			want(t, refund(w, "a", 3000), 202, "")
		}},
		"refunded in the dashboard": {want: 201, first: func(t *testing.T, w *world) {
			w.send(sale(keyK1, "42", "pm_1"))
			if _, err := w.core.DashboardRefund(t.Context(), refOf("merchant m1", keyK1), 3000); err != nil {
				t.Fatal(err)
			}
			for _, payload := range w.webhooks() {
				w.post(payload)
			}
		}},
		"refund reversed": {want: 409, first: func(t *testing.T, w *world) {
			w.send(sale(keyK1, "42", "pm_1"))
			w.failNextRefundLater()
			want(t, refund(w, "a", 3000), 201, "")
			w.at(2)
			for _, payload := range w.webhooks() {
				w.post(payload)
			}
		}},
		"refunded": {want: 201, first: func(t *testing.T, w *world) {
			w.send(sale(keyK1, "42", "pm_1"))
			refund(w, "a", 1000)
			want(t, refund(w, "b", 2000), 201, "")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newWorld(t)
			c.first(t, w)
			if got := w.send(sale(keyK2, "42", "pm_1")); got.status != c.want {
				t.Errorf("second payment: got %d %s, want %d", got.status, got.body, c.want)
			}
			want(t, w.send(sale("third", "42", "pm_1")), 409, retrytype.CodeStateChanged)
		})
	}
}

// listAll pages through GET /payments and returns "order state" for each payment.
func (w *world) listAll(token, query string) (list []string) {
	w.t.Helper()
	for cursor := ""; ; {
		got := w.send(request{method: http.MethodGet, path: "/payments?limit=2" + query + cursor, token: token})
		var page struct {
			Payments []struct {
				OrderID string `json:"order_id"`
				State   string
			}
			NextCursor string `json:"next_cursor"`
		}
		if err := json.Unmarshal([]byte(got.body), &page); err != nil || got.status != http.StatusOK {
			w.t.Fatalf("got %d %s", got.status, got.body)
		}

		for _, p := range page.Payments {
			list = append(list, p.OrderID+" "+p.State)
		}
		if cursor = "&cursor=" + page.NextCursor; page.NextCursor == "" {
			return list
		}
	}
}

func TestListPayments_PagesAndFilters(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for i, r := range []request{
		sale("a", "7", "pm_declined"), sale("b", "8", "pm_1"), sale("c", "7", "pm_declined"),
		sale("d", "7", "pm_1"), {key: "e"},
	} {
		w.at(float64(i))
		w.send(r)
	}

	for _, c := range []struct{ token, query, want string }{
		{"t-m1", "", "7 FAILED,8 SUCCEEDED,7 FAILED,7 SUCCEEDED,42 SUCCEEDED"},
		{"t-m1", "&order_id=7", "7 FAILED,7 FAILED,7 SUCCEEDED"},
		{"t-m1", "&order_id=9", ""},
		{"t-m2", "", ""},
		{"t-m2", "&order_id=7", ""},
		{"t-u1", "", "42 SUCCEEDED"},
		{"t-u2", "", ""},
	} {
		if got := strings.Join(w.listAll(c.token, c.query), ","); got != c.want {
			t.Errorf("%s %s: got %q, want %q", c.token, c.query, got, c.want)
		}
	}

	for _, query := range []string{
		"order=7", "order_id=", "order_id=%ff", "order_id=7&order_id=8", "limit=0", "limit=101", "cursor=x", "%zz",
	} {
		got := w.send(request{method: http.MethodGet, path: "/payments?" + query, token: "t-m1"})
		want(t, got, 400, retrytype.CodeInvalid)
	}
}

func TestCustomer_BelongsToOneMerchant(t *testing.T) {
	t.Parallel()
	const saved = `"customer":"cus_m1_ann"`
	w := newWorld(t, withLister)
	restore := w.backUp()
	want(t, w.send(sale("a", "1", "pm_1", saved)), 201, "")

	other := sale("b", "2", "pm_1", saved)
	other.token = "t-m2"
	want(t, w.send(other), 403, retrytype.CodeForbidden)
	padded := other
	padded.body = strings.Replace(other.body, saved, strings.TrimSuffix(saved, `"`)+` "`, 1)
	want(t, w.send(padded), 403, retrytype.CodeForbidden)

	restore()
	w.catchUp()
	want(t, w.send(other), 403, retrytype.CodeForbidden)
	want(t, w.send(sale("c", "3", "pm_1", saved)), 201, "")
	w.wantCharges(2)
}

func TestContactDetails_AreDeletedWithEveryFinalOutcome(t *testing.T) {
	t.Parallel()
	details := []string{`"customer":"cus_m1_ann"`, `"description":"Tea for Ann, 1 High St"`, `"receipt_email":"ann@example.com"`}
	w := newWorld(t, withLister)
	restore := w.backUp()
	want(t, w.send(sale("rebuilt", "0", "pm_1", details...)), 201, "")
	restore()
	w.catchUp()

	want(t, w.send(sale("paid", "1", "pm_1", details...)), 201, "")
	want(t, w.send(sale("declined", "2", "pm_declined", details...)), 402, "")
	want(t, w.send(sale("canceled", "3", challengeCard, details...)), 202, "")
	want(t, w.send(cancelSale("canceled")), 200, "")
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(sale("recovered", "4", "pm_1", details...)), 202, "")
	w.recoverFor(time.Minute)

	for _, table := range app.Tables() {
		rows, err := w.store.List(t.Context(), store.List{Table: table, Limit: 1000})
		for _, text := range []string{"cus_m1_ann", "High St", "ann@example.com"} {
			if err != nil || strings.Contains(fmt.Sprint(rows), text) {
				t.Errorf("table %s keeps %q (%v)", table.Name, text, err)
			}
		}
	}
	want(t, w.send(sale("paid", "1", "pm_1", details...)), 201, "")
	w.wantProcessorBalance(9000)
}
