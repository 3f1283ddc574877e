//go:build integration

package browser

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/chromedp/chromedp"
)

// atEachWidth runs check on two phones and a desktop, and saves a screenshot after each.
func (p *tab) atEachWidth(name string, check func()) {
	p.t.Helper()
	for _, width := range []int64{320, 390, 1280} {
		p.do(chromedp.EmulateViewport(width, 700))
		check()
		p.assert(`document.documentElement.scrollWidth <= innerWidth`)
		p.screenshot(fmt.Sprint(name, "-", width))
	}
}

// orderWithLink opens the page of a new order whose link was left unpaid.
func (p *tab) orderWithLink() {
	p.t.Helper()
	order := p.newOrder()
	p.follow("#link")
	p.visit(order)
	p.awaitOrder("open", "started a payment")
}

func storefrontKeepsItsButtonsInPlace(t *testing.T, program string) {
	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	p.atEachWidth("storefront-paying", func() {
		p.orderWithLink()
		p.run(`window.places = () => ['link', 'charge', 'cancel'].map((id) => document.getElementById(id).getBoundingClientRect().top).join()
			window.before = places()
			const working = fetch.bind(window)
			window.fetch = async (path, options) => {
				if (path.endsWith('/charge')) await new Promise(() => {})
				const order = await (await working(path, options)).json()
				return Response.json(window.busy ? { ...order, state: 'processing' } : order)
			}`)
		p.press("#charge")
		p.awaitOrder("open", "Paying")
		p.assert(`places() === before`)

		p.run(`window.busy = true, document.dispatchEvent(new Event('visibilitychange'))`)
		p.awaitOrder("processing", "Paying")
		p.assert(`places() === before`)
	})
}

func storefrontIgnoresALateLink(t *testing.T, program string) {
	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	p.atEachWidth("storefront-late-link", func() {
		p.newOrder()
		p.run(`const working = fetch.bind(window)
			navigation.onnavigate = (event) => { window.left = true, event.preventDefault() }
			window.fetch = async (path, options) => {
				const response = await working(path, options)
				if (!path.endsWith('/link')) return response
				const link = await response.json()
				await new Promise((resolve) => { window.release = resolve })
				return { ok: true, json: () => link }
			}`)
		p.press("#link")
		p.await(`window.release`)
		p.press("#cancel")
		p.awaitOrder("canceled", "Canceled")
		p.run(`release()
			await new Promise((resolve) => setTimeout(resolve))
			navigation.onnavigate = null
			if (window.left) throw new Error('the page of a canceled order has opened its link')`)
	})
}

func storefrontEndsAStoppedClick(t *testing.T, program string) {
	// The browser stays on its page after this response, as it does after Stop.
	nothing := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	t.Cleanup(nothing.Close)

	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	p.newOrder()
	p.run(fmt.Sprintf(`const working = fetch.bind(window)
		window.fetch = async (path, options) => path.endsWith('/charge') ? Response.json({ url: %q }) : working(path, options)
		document.getElementById('charge').click()
		if (!document.getElementById('state').textContent.includes('Paying')) throw new Error('the click is not shown')`, nothing.URL))
	p.awaitOrder("open", "No payment")
}

func storefrontNamesErrorsBesideALink(t *testing.T, program string) {
	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	p.expectRejections()
	p.orderWithLink()

	// The shop offers no card that Stripe rejects, so the page gets the responses for one.
	p.run(`const working = fetch.bind(window)
		window.fetch = async (path, options) => {
			if (path.endsWith('/charge')) return Response.json({ code: 'failed', detail: 'Stripe rejected the request' }, { status: 402 })
			return Response.json({ ...await (await working(path, options)).json(), failure: 'not_made' })
		}`)
	p.press("#charge")
	p.atEachWidth("storefront-rejected", func() { p.awaitOrder("open", "could not be made") })
	p.assert(`!document.getElementById('state').textContent.includes('not charged')`)

	// With the link, these use up the order's payments. The link still pays.
	p.orderWithLink()
	for range 4 {
		p.run(`document.getElementById('card').value = 'pm_card_threeDSecure2Required'`)
		p.follow("#charge")
		p.follow("main a")
		p.awaitOrder("open", "started a payment")
	}
	p.press("#charge")
	p.atEachWidth("storefront-no-more-cards", func() { p.awaitOrder("open", "many payments") })
	p.assert(`!document.getElementById('state').textContent.includes('new order')`)
}
