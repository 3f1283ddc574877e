//go:build integration

package browser

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/chromedp/chromedp"
)

const allOnce = `['charged', 'credited', 'notified'].every((id) => document.getElementById(id).textContent === 'once')`

// awaitSeen waits until a hop's summary, beside its switch, has the given text.
func (p *tab) awaitSeen(hop, want string) {
	p.t.Helper()
	p.await(fmt.Sprintf(`document.querySelector('[data-hop=%q] .seen').textContent === %q`, hop, want))
}

func TestEndToEnd_BreakEveryHopPaysOnce(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL, chromedp.EmulateViewport(1366, 768))
	p.click("break")
	p.await(settled)
	for hop, want := range map[string]string{
		"card processor": "2 calls, 1 charge",
		"ledger":         "1 retry, 1 payment",
		"webhook":        "2 deliveries, 1 dropped",
		"outbox relay":   "2 sends",
		"queue":          "3 deliveries",
		"worker":         "2 dropped, 1 credit",
		"push provider":  "2 sends, 1 shown",
	} {
		p.awaitSeen(hop, want)
	}

	// How often the phone retries depends on timing, but each hop must account for every request.
	p.await(`(([phone, balancer, api]) => {
	  const n = parseInt(phone);
	  return balancer === (n + 1) + ' forwarded, ' + n + ' received' && api === (n + 1) + ' requests, 1 run';
	})([...document.querySelectorAll('.seen')].map((e) => e.textContent))`)
	p.awaitEveryHop("absorbed")

	p.await(allOnce)
	p.await(`document.querySelectorAll('#notes li').length === 1 && document.getElementById('alerts').textContent === '1 shown'`)
	p.await(`document.querySelector('#notes small').textContent === 'sent 2 times'`)
	s.assertPayments(p.ctx, 1)

	ids, err := evaluate[[]string](p, `[...document.querySelectorAll('#hops tbody tr')].map((r) => r.cells[1].textContent)`)
	if err != nil {
		t.Fatal(err)
	}
	isID := regexp.MustCompile(`^[\w:-]{20,}$`)
	for i, id := range ids {
		if !isID.MatchString(id) {
			t.Errorf("row %d of the hop table has %q, want an ID", i+1, id)
		}
	}

	p.screenshot("every-hop")
	p.run(`scrollTo(0, 0)`)
	p.docsScreenshot("phone-narrow", 390, 940, chromedp.CaptureScreenshot())

	// The next payment has only the fault that is turned on for it.
	p.click("next", "relay", "tap")
	p.awaitJournal("done", "done")
	p.awaitSeen("push provider", "1 send, 1 shown")
	p.await(`[...document.querySelectorAll('#path :is([data-state=repeat], [data-state=absorbed], li:has(.used))')].map((e) => e.dataset.hop).join() === 'outbox relay'`)
	s.assertPayments(p.ctx, 2)
	if s.kill(); s.errors.Len() > 0 {
		t.Errorf("the server has logged an error: %s", &s.errors)
	}
}
