//go:build integration

package browser

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/chromedp/chromedp"
)

// refundInConsole refunds part of the only payment of the demo's first buyer.
func (s *server) refundInConsole(t *testing.T, key string, cents int) {
	t.Helper()
	type found struct{ Payments []struct{ ID string } }
	id := get[found](t.Context(), t, s, "/payments").Payments[0].ID
	form := fmt.Sprintf(`{"id":%q,"key":%q,"amount":"%d","reason":"damaged"}`, id, key, cents)
	if got := s.post("/admin/refund.json", "demo-operator", "", form); got != http.StatusOK {
		t.Fatalf("refund: got %d, want 200", got)
	}
}

func TestConsole_AuditLogDoesNotCallAPendingRefundDone(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	s.post("/payments", "demo-u1", "tap-1", orderOf("order-1042"))
	s.post("/outside/psp/_emulator/faults", "", "", `[{"operation":"refund","do":"error_500","always":true}]`)
	s.refundInConsole(t, "k", 500)

	p := s.signIn("actions")
	p.inspect("actions")
	p.assert(`[...document.querySelectorAll('.items .badge')].map((e) => e.innerText).join() === 'Requested'`)
	p.follow(".outcome")
	p.await(`/Refund of USD 5\.00/.test(document.getElementById('history').textContent)`)

	p.searchFor("search-text", "order-104")
	p.await(`document.querySelector('main .items').innerText.includes('No payment matches exactly')`)
	p.inspect("search")
}

// The page has not loaded the order yet, or has lost the journal that would list it.
func TestEndToEnd_BreakEveryHopSkipsPaidOrders(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	for _, order := range []string{"70", "71"} {
		s.post("/payments", "demo-u1", "tap-"+order, orderOf(order))
	}

	p := openTab(t, s.URL)
	p.await(`document.getElementById('break').ariaDisabled === 'false'`)
	p.run(`document.getElementById('order').value = '70', document.getElementById('break').click()`)
	p.awaitJournal("done")
	p.assert(`document.getElementById('order').value === '72'`)
	p.await(allOnce)
}

func TestEndToEnd_PhoneRefundsOnlyWhatTheConsoleHasLeft(t *testing.T) {
	t.Parallel()
	for name, inConsole := range map[string]int{"part": 1000, "all": 3000} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			p := openTab(t, s.URL, chromedp.EmulateViewport(390, 844))
			p.click("tap")
			p.awaitJournal("done")
			s.refundInConsole(t, "k", inConsole)

			if name == "part" {
				p.await(`document.getElementById('refund').textContent === 'Refund $20.00'`)
				p.screenshot("phone-partly-refunded")
				p.click("refund")
			}
			p.await(`document.getElementById('refund').disabled && document.getElementById('refund').textContent === 'Refunded'`)
			p.await(`document.getElementById('total').textContent === 'Charged $30.00, refunded $30.00.'`)
		})
	}
}

func TestEndToEnd_KillWhileUnknownChargesOnce(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	p.serverWillDie()
	p.click("unknown", "tap")
	await(p.ctx, t, "the charge", func() bool { return s.charges(p.ctx) == 1 })
	p.awaitStatus("still confirming")

	s.kill()
	s.start()
	p.awaitJournal("done")
	s.assertPayments(p.ctx, 1)
}

func TestStory_IgnoresUnknownParametersAndShowsErrorsInView(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/story?utm_source=newsletter&id=X&amount=4200&fbclid=a%26b", chromedp.EmulateViewport(375, 700))
	p.await(`document.getElementById('count').textContent.includes('$84.00') && location.search === '?id=X&amount=4200'`)

	p.run(`[...document.querySelectorAll('#constants input')].at(-1).value = 'soon'`)
	p.click("run")
	p.await(`trouble.textContent.includes('soon') && (({top, bottom}) => top >= 0 && bottom <= innerHeight)(trouble.getBoundingClientRect())`)
	p.screenshot("story-trouble-phone")
}
