package stripe_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/retryproof/retryproof/payments/psp/emulator"
)

func TestWebhook_DisputeAmountsAreInTheChargesCurrency(t *testing.T) {
	t.Parallel()
	const event = `{"id":"evt_1","type":"charge.dispute.updated","data":{"object":{"id":"dp_1","amount":3000,
		"currency":"usd","payment_intent":"pi_1","status":%q,"balance_transactions":[%s]}}}`
	const usd, eur = `{"amount":-3000,"fee":1500,"currency":"usd"}`, `{"amount":-2700,"currency":"eur"}`

	w := newWorld(t)
	for name, tt := range map[string]struct {
		status, transactions  string
		withdrawn, reinstated int64
	}{
		"inquiry":               {"warning_needs_response", "", 0, 0},
		"open":                  {"needs_response", usd, 3000, 0},
		"won before the return": {"won", usd, 3000, 0},
		"partly returned":       {"lost", usd + `,{"amount":1000,"currency":"usd"}`, 3000, 1000},
		"converted":             {"lost", eur, 3000, 0},
		"won at another rate":   {"won", eur + `,{"amount":2650,"currency":"eur"}`, 3000, 3000},
	} {
		payload := fmt.Appendf(nil, event, tt.status, tt.transactions)
		header := http.Header{emulator.SignatureHeader: {emulator.Sign(webhookSecret, payload, w.clock.Now())}}

		got, err := w.adapter().Webhook(payload, header, w.clock.Now())
		if d := got.Dispute; err != nil || d.ChargeID != "pi_1" || d.Withdrawn != tt.withdrawn || d.Reinstated != tt.reinstated {
			t.Errorf("%s: got %+v (%v), want %d and %d", name, d, err, tt.withdrawn, tt.reinstated)
		}
	}
}
