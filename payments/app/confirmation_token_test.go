package app_test

import (
	"encoding/json"
	"maps"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/httpapi"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

func tokenSale(key, token string, extra ...string) request {
	r := sale(key, key, token, extra...)
	r.body = strings.Replace(r.body, "payment_method", "confirmation_token", 1)
	return r
}

func TestConfirmationToken_ChargesOnce(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	w.fault(pspemulator.Fault{Do: pspemulator.LoseReply})
	want(t, w.send(tokenSale("a", "ctoken_1_pm_card_visa")), 202, "")
	w.recoverFor(time.Minute)
	want(t, w.send(tokenSale("a", "ctoken_1_pm_card_visa")), 201, "")
	want(t, w.send(tokenSale("a", "ctoken_2_pm_card_visa")), 422, retrytype.CodeKeyReused)
	want(t, w.send(tokenSale("b", "ctoken_1_pm_card_visa")), 424, httpapi.CodeProcessorRejected)

	want(t, w.send(tokenSale("c", "ctoken_unknown")), 424, httpapi.CodeProcessorRejected)
	want(t, w.send(tokenSale("d", "ctoken_1_pm_declined")), 402, "")
	want(t, w.send(tokenSale("e", "ctoken_1_"+challengeCard)), 202, "")
	want(t, w.send(cancelSale("e")), 200, "")
	w.wantCharges(1)
}

func TestConfirmationToken_BadInputIsNamedBeforeTheCharge(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	for _, r := range []request{
		tokenSale("a", ""), tokenSale("a", "pm_1"), tokenSale("a", "ctoken_"+strings.Repeat("x", 200)),
		tokenSale("a", "ctoken_1_pm_1", `"payment_method":"pm_1"`), sale("a", "a", "ctoken_1_pm_1"),
		sale("a", "a", "pm_1", `"confirmationToken":"ctoken_1_pm_1"`),
	} {
		if got := w.send(r); got.status != 400 || !strings.Contains(got.body, "confirmation_token") {
			t.Errorf("%s: got %d %s", r.body, got.status, got.body)
		}
	}
	w.wantNothing()
}

func TestMerchantPayment_EveryBadFieldIsNamedBeforeTheCharge(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	valid := map[string]any{
		"order_id": "1", "buyer": "ann", "amount": 3000, "currency": "USD",
		"confirmation_token": "ctoken_1_pm_1", "customer": "cus_m1_ann",
		"description": "Tea", "receipt_email": "ann@example.com",
	}
	saleOf := func(order map[string]any) request {
		body, _ := json.Marshal(order)
		return request{token: "t-m1", key: "a", body: string(body)}
	}

	for name := range valid {
		for _, bad := range []any{true, -1, 1, 1.5, []int{}, "a\nb", "a\x00", strings.Repeat("x", 1001)} {
			order := maps.Clone(valid)
			order[name] = bad
			if got := w.send(saleOf(order)); got.status != 400 || !strings.Contains(got.body, name) {
				t.Errorf("%s = %v: got %d %s", name, bad, got.status, got.body)
			}
		}
	}

	w.wantNothing()
	want(t, w.send(saleOf(valid)), 201, "")
}
