package app_test

import (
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
