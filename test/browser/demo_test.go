//go:build integration

package browser

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
)

// assert checks a JavaScript condition without waiting for it.
func (p *tab) assert(condition string) {
	p.t.Helper()
	if ok, err := evaluate[bool](p, condition); err != nil || !ok {
		p.t.Errorf("not true: %s (%v)", condition, err)
	}
}

func (p *tab) assertAccessible() {
	p.t.Helper()
	if got, err := evaluate[[]string](p, accessibility); err != nil || len(got) > 0 {
		p.t.Errorf("accessibility: %v, %v", got, err)
	}
	p.assertNoHorizontalScroll()
}

// awaitOutcome waits until the page shows what the processor has recorded, except for its first
// skip charges.
func (s *server) awaitOutcome(p *tab, skip int) {
	p.t.Helper()
	type records struct{ Charges []struct{ Amount int } }
	charges := get[records](p.ctx, p.t, s, "/outside/psp/_emulator/charges").Charges[skip:]
	total := 0
	for _, charge := range charges {
		total += charge.Amount
	}
	times := "once"
	if len(charges) != 1 {
		times = fmt.Sprint(len(charges), " times")
	}

	p.await(fmt.Sprintf(`[...document.querySelectorAll('#proof dd')].every((e) => e.textContent === %q)`, times))
	p.await(fmt.Sprintf(`document.getElementById('total').textContent.includes('$%d.%02d')`, total/100, total%100))
	p.assert(fmt.Sprintf(`document.getElementById('outcome').matches('.harm') === %t`, len(charges) > 1))
}

func (p *tab) awaitEveryHop(state string) {
	p.t.Helper()
	p.await(fmt.Sprintf(`document.querySelectorAll('#path [data-state=%s]').length === 10`, state))
	p.await(`document.getAnimations().length === 0`)
}

// recordMotion notes in window.played each hop at which playback stops, and in window.animated
// whether any animation has run.
func recordMotion() action {
	return onLoad(`window.played = new Set(); window.animated = false;
	  addEventListener('animationstart', () => { animated = true });
	  new MutationObserver(() => document.querySelectorAll('#path .current').forEach((e) => played.add(e)))
	    .observe(document, { attributes: true, subtree: true })`)
}

func TestDemo_BothRunsAgreeWithProcessor(t *testing.T) {
	t.Parallel()
	for _, screen := range []struct {
		name, motion  string
		width, height int64
	}{{"laptop", "no-preference", 1366, 768}, {"phone", "reduce", 390, 844}} {
		t.Run(screen.name, func(t *testing.T) {
			t.Parallel()
			s := startServer(t)
			motion := call(emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
				Features: []*emulation.MediaFeature{{Name: "prefers-reduced-motion", Value: screen.motion}},
			})
			p := openTab(t, s.URL, chromedp.EmulateViewport(screen.width, screen.height), motion, recordMotion())
			p.assert(`document.querySelector('header').innerText.includes('demo-operator')`)

			p.click("keyless")
			p.await(settled)
			s.assertPayments(p.ctx, 3)
			s.awaitOutcome(p, 0)
			p.awaitEveryHop("harm")
			p.awaitSeen("card processor", "3 calls, 3 charges")
			p.assertAccessible()
			p.screenshot("demo-keyless-" + screen.name)

			p.click("break")
			p.awaitJournal("done", "done")
			p.awaitEveryHop("absorbed")
			s.assertPayments(p.ctx, 4)
			s.awaitOutcome(p, 3)
			p.assert(`document.querySelectorAll('#path .used').length === 10`)
			p.assertAccessible()
			p.assert(`document.querySelectorAll('#notes li').length === 1`)
			p.screenshot("demo-every-hop-" + screen.name)

			p.run(`document.querySelector('#path li:last-child').scrollIntoView({ block: 'nearest' })`)
			p.assert(`document.getElementById('outcome').getBoundingClientRect().top >= 0`)
			p.screenshot("demo-last-hop-" + screen.name)

			if screen.motion == "reduce" {
				p.assert(`played.size === 0 && !animated`)
			} else { // a stalled machine may end the playback early
				p.assert(`played.size > 1 && [...played].every((e, i) => e === e.parentElement.children[i])`)
			}
		})
	}
}

func TestDemo_RejectsOrderPaidAgainAfterJournalIsCleared(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL, dark())
	const order = `<img src=x>&merchant_id=m2#`
	p.order(order)
	p.click("tap")
	p.await(settled)
	s.awaitOutcome(p, 0)
	p.click("prune")
	p.awaitJournal()

	p.order(order)
	p.click("tap")
	p.await(`document.querySelector('#journal li')?.dataset.state === 'rejected'`)
	p.await(`/already paid by payment pay_/.test(document.getElementById('status').textContent)`)
	p.assert(`!/correct it/i.test(document.getElementById('status').textContent) && !document.getElementById('next').hidden`)
	s.assertPayments(p.ctx, 1)
	s.awaitOutcome(p, 0)
	p.assertAccessible()
	p.screenshot("demo-paid-again")

	p.do(chromedp.SetValue(chromedp.CSS("#buyer"), "u2")) // whose orders are separate
	p.await(`document.getElementById('charged').textContent === 'not yet'`)
}

func TestDemo_InvalidAmountStartsNoRun(t *testing.T) {
	t.Parallel()
	p := openTab(t, newAPI(t).URL)
	p.do(chromedp.SetValue(chromedp.CSS("#amount"), "ten"))
	for _, button := range []string{"keyless", "break"} {
		p.click(button)
		p.await(`document.activeElement.id === 'amount'`)
		p.assert(`!document.querySelector('#path :is(:checked, .used, .current), [aria-busy]')`)
	}
}

func TestDemo_UnknownOutcomeLastsUntilEvidence(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL, chromedp.EmulateViewport(1366, 768))
	p.click("unknown", "tap")
	p.await(`!document.getElementById('watch').hidden && document.getElementById('charged').textContent === 'once'`)
	p.screenshot("demo-unknown")

	link, err := evaluate[string](p, `document.getElementById('watch').href`)
	if err != nil {
		t.Fatal(err)
	}
	response, err := http.Get(strings.Replace(link, "://", "://me:demo-operator@", 1))
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()
	if response.StatusCode != http.StatusOK || !strings.HasSuffix(link, p.paymentID()) {
		t.Errorf("%s: %s, want the payment's page in the console", link, response.Status)
	}

	p.await(settled + ` && document.getElementById('watch').hidden`)
	p.assert(`performance.now() > 30_000`)
	s.assertPayments(p.ctx, 1)
	s.awaitOutcome(p, 0)
}

func TestDemo_EachHopLinksToFailingBranch(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	queries, err := evaluate[[]string](p, `[...document.querySelectorAll('#path a')].map((a) => a.search)`)
	if err != nil || len(queries) != 10 {
		t.Fatalf("got %v, %v, want a link for each hop", queries, err)
	}
	for _, query := range queries {
		if got := get[struct{ Harm string }](p.ctx, t, s, "/story/run"+query); got.Harm == "none" {
			t.Errorf("%s shows no harm", query)
		}
	}
}
