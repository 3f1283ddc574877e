//go:build integration

package browser

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/chromedp/chromedp"
)

// loseThenTapAgain pays, drops the response and retries.
func loseThenTapAgain(p *tab) {
	p.t.Helper()
	p.click("lose", "tap")
	p.awaitStatus("Tap again")
	p.awaitJournal("pending")
	p.click("tap")
	p.awaitStatus("paid already")
	p.awaitJournal("done")
}

func TestEndToEnd_LostResponseChargesOnce(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	p.click("lose", "tap")
	p.awaitStatus("Tap again")
	p.await(allOnce) // already
	p.click("tap")
	p.awaitStatus("paid already")
	p.awaitJournal("done")
	s.assertPayments(p.ctx, 1)
	p.await(`document.querySelectorAll('#notes li').length === 1`)
	p.await(`document.getElementById('balance').textContent === '$150.00 (m1)'`)
	p.await(`document.getElementById('today').textContent === '$30.00'`)
	for _, want := range []struct {
		hop, what string
		n         int
	}{
		{"payment API", "first requests", 1}, {"payment API", "retries served", 1},
		{"card processor", "charges", 1}, {"worker", "credits", 1}, {"push provider", "sends", 1},
	} {
		await(p.ctx, t, fmt.Sprintf("%s: %s = %d", want.hop, want.what, want.n),
			func() bool { return s.hopCount(p, want.hop, want.what) == want.n })
	}

	p.await(`[...document.querySelectorAll('#hops tbody tr')].at(-1).textContent.includes('sends 1')`)
	p.await(`document.querySelector('#hops tbody tr').textContent.endsWith('sends 2')`) // from the client's journal
	p.serverWillDie()
	if s.kill(); s.errors.Len() > 0 {
		t.Errorf("the server has logged an error: %s", &s.errors)
	}
}

func TestEndToEnd_KillDuringPaymentChargesOnce(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	loseThenTapAgain(p)
	s.assertPayments(p.ctx, 1)

	p.serverWillDie()
	p.click("next", "slow")
	await(p.ctx, t, "the slow switch", func() bool {
		return get[struct{ Slow bool }](p.ctx, t, s, "/phone/faults").Slow
	})
	p.click("tap")
	// Kill the server after the card is charged but before the processor responds.
	await(p.ctx, t, "the second charge", func() bool { return s.charges(p.ctx) == 2 })
	s.kill()
	p.awaitStatus("No response.")
	p.awaitJournal("pending", "done")

	s.start()
	p.click("auto", "tap") // "in progress" until the dead owner's lease is over
	p.awaitJournal("done", "done")
	s.assertPayments(p.ctx, 2)
}

func TestEndToEnd_VoidedKeyNeverCharges(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	p.click("hold", "tap")
	p.awaitStatus("No response")
	p.click("check")
	p.awaitStatus("the key is now void")
	p.awaitJournal("void")
	p.awaitStatus("too late: 409 void")
	if got := s.charges(p.ctx); got != 0 {
		t.Errorf("%d charges under a voided key, want none", got)
	}

	p.screenshot("real-void")
	p.click("tap")
	p.awaitStatus("Paid $30.00")
	p.awaitJournal("done", "void")
	s.assertPayments(p.ctx, 1)

	p.click("next", "lose", "tap")
	p.awaitStatus("No response")
	p.click("check")
	p.awaitStatus("Yes: $30.00 was paid")
	s.assertPayments(p.ctx, 2)
}

func TestEndToEnd_LostRefundResponseRefundsOnce(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	p.click("tap")
	p.awaitStatus("Paid $30.00")
	s.assertPayments(p.ctx, 1)
	p.click("lose", "refund")
	p.awaitStatus("The refund may have succeeded")
	p.click("refund")
	p.awaitStatus("nothing was refunded twice")
	p.awaitJournal("done", "done")
	p.await(`document.querySelector('#refunds li').dataset.state === 'SUCCEEDED'`)
	type refunds struct {
		Refunded int
		Refunds  []struct {
			State  string
			Amount int
		}
	}

	got := get[refunds](p.ctx, t, s, "/payments/"+p.paymentID()+"/refunds")
	if got.Refunded != 3_000 || len(got.Refunds) != 1 || got.Refunds[0].Amount != 3_000 {
		t.Errorf("got %+v, want one refund of 3000", got)
	}
	p.screenshot("real-refund")
}

// serverWillDie stops network errors from failing the test.
func (p *tab) serverWillDie() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.serverDies = true
}

// docsScreenshot updates a screenshot of the guides if RETRYPROOF_UPDATE_SCREENSHOTS is 1.
func (p *tab) docsScreenshot(name string, width, height int64, take chromedp.Action[[]byte]) {
	p.t.Helper()
	if os.Getenv("RETRYPROOF_UPDATE_SCREENSHOTS") != "1" {
		return
	}

	p.do(chromedp.EmulateViewport(width, height))
	p.await(`document.getAnimations().every((a) => a.playState !== 'running')`)
	data, err := chromedp.Run(p.ctx, take)
	if err != nil {
		p.t.Fatal(err)
	}

	folder := filepath.Join("..", "..", "docs", "img")
	if err := os.MkdirAll(folder, 0o755); err != nil {
		p.t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(folder, name+".png"), data, 0o644); err != nil {
		p.t.Fatal(err)
	}
}
