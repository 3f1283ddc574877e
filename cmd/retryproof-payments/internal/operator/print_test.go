package operator

import (
	"bytes"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
)

// Amounts follow the provider's minor units: Stripe uses two decimals for ISK.
func TestShow_PrintsTable(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	p := paymentView{
		ID:        "pay_1",
		State:     "SUCCEEDED",
		Caller:    "u1",
		Currency:  "ISK",
		Amount:    3000,
		Refunded:  1000,
		ChargeID:  "ch_1",
		CreatedAt: at,
		UpdatedAt: at,
		Evidence: []evidenceView{{
			At:     at,
			Kind:   "resolution",
			By:     "resolver",
			Detail: "a charge\nof 3000",
		}},
		Refunds: []refundView{{
			ID:          "ref_1",
			State:       "FAILED",
			Currency:    "ISK",
			Amount:      1000,
			RefundID:    "re_1",
			FailureCode: "card_gone",
		}},
	}

	var got bytes.Buffer
	if err := p.print(&got, psp.StripeCurrencies()); err != nil {
		t.Fatal(err)
	}

	for _, want := range []string{
		"ISK 30.00", "ISK 10.00", "ch_1", "a charge of 3000",
		"refund ref_1: FAILED, ISK 10.00, re_1 at the provider, card_gone\n",
		"refund evidence: none\n",
	} {
		if !strings.Contains(got.String(), want) {
			t.Errorf("got %q, want %q in it", got.String(), want)
		}
	}
}

func TestReconcile_SingularCounts(t *testing.T) {
	t.Parallel()
	at := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	var got bytes.Buffer
	if err := writeReconciled(&got, "payments", reconcile.Report{
		From:    at,
		To:      at.AddDate(0, 0, 1),
		Local:   1,
		Remote:  21,
		Settled: 1,
	}); err != nil {
		t.Fatal(err)
	}

	if want := "payments, 2026-01-01T00:00:00Z to 2026-01-02T00:00:00Z: 1 local record, 21 remote, 0 differences, 1 resolved\n"; got.String() != want {
		t.Errorf("got %q, want %q", got.String(), want)
	}
}

func TestShow_ListsAdjustments(t *testing.T) {
	t.Parallel()
	dispute := payments.Adjustment{Type: payments.EventDisputed, Ref: "dp_1", Amount: -1000, Currency: "USD"}

	var out bytes.Buffer
	err := paymentView{Adjustments: []payments.Adjustment{dispute}}.print(&out, psp.StripeCurrencies())
	if err != nil || !regexp.MustCompile(`payment.disputed +USD -10.00 +dp_1`).Match(out.Bytes()) {
		t.Errorf("got %s, %v; want a line for the dispute", &out, err)
	}
}
