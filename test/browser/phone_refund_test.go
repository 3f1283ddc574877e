//go:build integration

package browser

import (
	"fmt"
	"net/http"
	"testing"
)

// emulate posts to an endpoint that controls the emulated processor.
func (s *server) emulate(path, body string) {
	s.t.Helper()
	if got := s.post("/outside/psp/_emulator/"+path, "", "", body); got >= http.StatusMultipleChoices {
		s.t.Fatalf("%s: got %d, want a success", path, got)
	}
}

func (p *tab) awaitRefundButton(label string) {
	p.t.Helper()
	p.await(fmt.Sprintf(`document.getElementById('refund').textContent === %q`, label))
}

func TestPhone_SaysRefundedOnlyIfThatIsSo(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	payNext := func() (paymentID string) {
		p.click("tap")
		p.awaitStatus("Paid $30.00")
		p.awaitRefundButton("Refund $30.00")
		p.await(`document.getElementById('state').textContent === 'SUCCEEDED'`)
		id, err := evaluate[string](p, `fetch('/phone/order?merchant_id=m1&order_id=' + document.getElementById('order').value,
			{headers: {Authorization: 'Bearer demo-u1'}}).then((r) => r.json()).then((o) => o.payments[0])`)
		if err != nil {
			t.Fatal(err)
		}
		return id
	}
	const saysRefunded = `/(?<!not |nothing was )\brefunded/i.test(['refund', 'status', 'total'].map((id) => document.getElementById(id).textContent))`

	// The bank returns the buyer's own refund.
	returned := payNext()
	s.emulate("faults", `[{"operation":"refund","do":"fail_later","by":"1s"}]`)
	p.click("refund")
	p.awaitRefundButton("Refund returned")
	p.awaitStatus("Your bank returned")
	p.await(`!` + saysRefunded)
	p.screenshot("phone-refund-returned")

	s.post("/payments/"+returned+"/refunds", "demo-operator", "replacement", `{"amount":3000}`)
	p.awaitStatus("paid back $30.00")
	p.screenshot("phone-refund-replaced")

	// An operator's refund is pending.
	p.click("next")
	id := payNext()
	s.emulate("faults", `[{"operation":"refund","do":"fail_pending","by":"1h"}]`)
	s.post("/payments/"+id+"/refunds", "demo-operator", "pending", `{"amount":3000}`)
	p.awaitRefundButton("Refund pending")
	p.assert(`!` + saysRefunded)
	p.screenshot("phone-refund-pending")

	// A part is refunded in the processor's dashboard.
	p.click("next")
	s.emulate("refunds", fmt.Sprintf(`{"payment":%q,"amount":1000}`, payNext()))
	p.awaitRefundButton("Refund $20.00")
	p.click("refund")
	p.awaitStatus("Refunded $20.00")
	p.awaitRefundButton("Refunded")

	p.click("next")
	s.emulate("disputes", fmt.Sprintf(`{"payment":%q,"amount":1000}`, payNext()))
	p.awaitRefundButton("Disputed")
}
