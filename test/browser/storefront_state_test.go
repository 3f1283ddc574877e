//go:build integration

package browser

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// newOrder places an order in the storefront, and returns the address of its page.
func (p *tab) newOrder() string {
	p.t.Helper()
	p.follow(`footer a[href="/"]`)
	p.follow("#tea")
	p.awaitOrder("open", "")
	return p.address()
}

func (p *tab) address() string {
	address, _ := evaluate[string](p, `location.href`)
	return address
}

// awaitOrder waits for the storefront to show an order's state, and a message that contains some words.
func (p *tab) awaitOrder(state, words string) {
	p.t.Helper()
	p.await(fmt.Sprintf(`document.getElementById('state').dataset.state === %q &&
		document.getElementById('state').innerText.includes(%q)`, state, words))
}

// visit is like chromedp.Navigate, and leaves the page as a link would.
func (p *tab) visit(address string) {
	p.t.Helper()
	p.navigateBy(fmt.Sprintf(`location.assign(%q)`, address))
}

// onPhone checks that the page fits a phone, and saves a screenshot.
func (p *tab) onPhone(name string) {
	p.t.Helper()
	p.do(chromedp.EmulateViewport(375, 700))
	p.await(`document.documentElement.scrollWidth <= innerWidth`)
	p.screenshot(name)
}

func storefrontSettlesWithoutAWebhook(t *testing.T, program string) {
	url := startStorefront(t, storefrontCommand(t, program))
	p := openTab(t, url)

	// The buyer pays, and goes back past Stripe's page to the order's page from before the payment.
	p.newOrder()
	p.follow("#link")
	link := p.address()
	p.run(`await fetch(location.href, {method: 'POST', body: new URLSearchParams('approve=yes&no-webhook=on'), redirect: 'manual'})`)
	_, _ = evaluate[bool](p, `history.back(), true`) // the navigation may discard the result
	p.awaitOrder("paid", "")

	p.visit(link)
	p.await(`document.getElementById('ended') && !document.getElementById('approve')`)
	p.onPhone("storefront-link-ended")

	// The buyer pays in a second tab, while the first stays on the order.
	p.visit(url)
	order := p.newOrder()
	p.follow("#link")
	link = p.address()
	p.onPhone("storefront-link-phone")
	p.visit(order)
	p.awaitOrder("open", "started a payment")
	p.onPhone("storefront-started")
	p.run(fmt.Sprintf(`await fetch(%q, {method: 'POST', body: new URLSearchParams('approve=yes&no-webhook=on'), redirect: 'manual'})`, link))
	p.awaitOrder("paid", "")
	p.await(`!document.getElementById('link').checkVisibility()`)
}

func storefrontShowsRefunds(t *testing.T, program string) {
	url := startStorefront(t, storefrontCommand(t, program))
	p := openTab(t, url)
	order := p.newOrder()
	p.follow("#link")

	other := openTab(t, order)
	other.awaitOrder("open", "")
	other.follow("#charge")
	other.awaitOrder("paid", "")
	p.follow("#approve")
	p.awaitOrder("paid", "has been refunded")
	other.awaitOrder("paid", "has been refunded")
	other.awaitOrder("paid", "an extra payment")

	order = p.newOrder()
	p.follow("#link")
	other.visit(order)
	other.awaitOrder("open", "")
	other.press("#cancel")
	other.awaitOrder("canceled", "")
	p.press("#dispute")
	p.follow("#approve")
	p.awaitOrder("canceled", "refund has failed")
	p.awaitOrder("canceled", "a payment of $12.00")
	p.assert(`!/after|before/.test(document.querySelector('main').innerText)`)
	p.onPhone("storefront-refund-failed")
	p.docsScreenshot("storefront", 560, 390, chromedp.CaptureScreenshot())
}

func storefrontShowsDeclines(t *testing.T, program string) {
	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	challenge := func() {
		p.run(`document.getElementById('card').value = 'pm_card_threeDSecure2Required'`)
		p.follow("#charge")
	}

	p.newOrder()
	p.follow("#link")
	p.follow("#decline")
	p.awaitOrder("open", "try another card")
	p.onPhone("storefront-declined")

	p.newOrder()
	challenge()
	p.follow("#decline")
	p.awaitOrder("open", "declined")

	p.newOrder()
	for range 5 {
		p.awaitOrder("open", "")
		challenge()
		p.follow("main a")
	}
	p.awaitOrder("open", "Too many")
	p.await(`document.getElementById('link').matches(':disabled') && document.getElementById('cancel').checkVisibility()`)
	p.onPhone("storefront-too-many")
}

func storefrontSurvivesBadPolls(t *testing.T, program string) {
	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	order := p.newOrder()

	// Stripe hangs.
	p = openTab(t, order, onLoad(`window.working = fetch.bind(window)
		window.fetch = (path, options) => path.endsWith('/settle') ? new Promise(() => {}) : working(path, options)`))
	p.awaitOrder("open", "")

	p.run(`window.fetch = () => Promise.reject(new TypeError('Failed to fetch'))`)
	p.awaitOrder("open", "cannot be reached")
	p.onPhone("storefront-offline")
	p.run(`window.fetch = working`)
	p.awaitOrder("open", "No payment")

	// One poll is held back until the order has been canceled.
	p.run(`window.fetch = async (path, options) => {
		window.fetch = working
		const stale = await (await working(path, options)).json()
		await new Promise((resolve) => { window.release = resolve })
		return { ok: true, json: () => stale }
	}`)
	p.await(`window.release`)
	p.press("#cancel")
	p.awaitOrder("canceled", "")
	p.run(`release()
		await new Promise((resolve) => setTimeout(resolve))
		if (document.getElementById('state').dataset.state !== 'canceled') throw new Error('the older state is back')`)
}

func storefrontRestarts(t *testing.T, program string) {
	file := filepath.Join(t.TempDir(), "orders.db")
	process := storefrontCommand(t, program, "-db", file)
	url := startStorefront(t, process)
	p := openTab(t, url)
	p.expectRejections()

	paid := p.newOrder()
	p.follow("#charge")
	p.awaitOrder("paid", "")
	open := p.newOrder()
	p.follow("#link")
	link := strings.TrimPrefix(p.address(), url)
	p.do(chromedp.Navigate("about:blank"))

	if err := process.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = process.Wait()
	restarted := startStorefront(t, storefrontCommand(t, program, "-db", file))

	// The port has changed, so the link must not send the buyer back to the old one.
	p.do(chromedp.Navigate(strings.Replace(paid, url, restarted, 1)))
	p.awaitOrder("paid", "")
	p.run(fmt.Sprintf(`await fetch(%q, {method: 'POST', body: new URLSearchParams('approve=yes'), redirect: 'manual'})`, link))
	p.visit(strings.Replace(open, url, restarted, 1))
	p.awaitOrder("paid", "")
}

func storefrontDoubtsAnEarlierDecline(t *testing.T, program string) {
	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	order := p.newOrder()
	p.follow("#link")
	link := p.address()
	p.follow("#decline")
	p.awaitOrder("open", "declined")

	// The buyer pays on the same link. The webhook is lost, and Stripe's API hangs.
	p.visit(link)
	p.run(`await fetch(location.href, {method: 'POST', body: new URLSearchParams('approve=yes&no-webhook=on'), redirect: 'manual'})`)
	p = openTab(t, order, onLoad(`const working = fetch.bind(window)
		window.fetch = (path, options) => path.endsWith('/settle') ? new Promise(() => {}) : working(path, options)`))
	p.awaitOrder("open", "Checking")
	p.assert(`!/not charged|another card|not paid/i.test(document.querySelector('main').innerText)`)
	p.onPhone("storefront-paid-after-decline")
}

func storefrontShowsEachClick(t *testing.T, program string) {
	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	p.expectRejections()
	order := p.newOrder()

	// The shop goes down during a click, and comes back.
	p.run(`window.working = fetch.bind(window)
		const down = new Promise((_, reject) => { window.fail = () => reject(new TypeError('Failed to fetch')) })
		window.fetch = () => down`)
	p.press("#link")
	p.awaitOrder("open", "Opening")
	p.run(`fail()`)
	p.awaitOrder("open", "not known yet")
	p.assert(`document.body.innerText.match(/cannot be reached/g).length === 1`)
	p.onPhone("storefront-click-offline")
	p.run(`window.fetch = working`)
	p.awaitOrder("open", "safely click again")

	// The order is paid just before Cancel arrives, so the refresh after the click changes the page.
	p.run(fmt.Sprintf(`const path = '/orders/' + new URL(%q).searchParams.get('order')
		window.fetch = () => new Promise(() => {})
		const headers = {'Content-Type': 'application/json', 'Idempotency-Key': 'other-tab'}
		await working(path + '/charge', {method: 'POST', headers, body: '{"card":"pm_card_visa"}'})
		window.fetch = working
		document.getElementById('cancel').click()`, order))
	p.awaitOrder("paid", "not canceled")
	p.onPhone("storefront-cancel-rejected")
}

func storefrontForgetsAnEarlierDecline(t *testing.T, program string) {
	p := openTab(t, startStorefront(t, storefrontCommand(t, program)))
	p.expectRejections()
	decline := func() {
		p.newOrder()
		p.run(`document.getElementById('card').value = 'pm_card_chargeDeclined'`)
		p.press("#charge")
		p.awaitOrder("open", "not charged")
	}

	// The network is cut once the next payment has reached the shop.
	decline()
	p.run(`window.working = fetch.bind(window)
		window.fetch = async (path, options) => {
			if (path.endsWith('/charge')) window.charged = await working(path, options)
			throw new TypeError('Failed to fetch')
		}
		document.getElementById('card').value = 'pm_card_visa'`)
	p.press("#charge")
	p.await(`window.charged`)
	p.awaitOrder("open", "not known yet")
	p.assert(`!/not charged|another card/.test(document.querySelector('main').innerText)`)
	p.onPhone("storefront-cut-after-decline")
	p.run(`window.fetch = working`)
	p.awaitOrder("paid", "")

	// The browser restores the page from its cache while the shop is down.
	decline()
	p.run(`window.fetch = () => Promise.reject(new TypeError('Failed to fetch'))
		dispatchEvent(new Event('pagehide'))
		dispatchEvent(new Event('pageshow'))
		if (document.querySelector('main').innerText.includes('not charged')) throw new Error('the decline is back')`)
	p.awaitOrder("", "not known yet")
}

// storefrontValues returns the values of the constants of one type in orders.go, as a JavaScript array.
func storefrontValues(t *testing.T, typeName string) string {
	source, err := os.ReadFile("../../examples/storefront/orders.go")
	if err != nil {
		t.Fatal(err)
	}

	var values []string
	for _, match := range regexp.MustCompile(`(?m)^\t\w+ +`+typeName+` = (".*?")`).FindAllSubmatch(source, -1) {
		values = append(values, string(match[1]))
	}
	if len(values) == 0 {
		t.Fatalf("orders.go has no constants of the type %s", typeName)
	}
	return "[" + strings.Join(values, ",") + "]"
}

// The states come from the shop's source, so a new one fails until the page has a message for it.
func storefrontShowsEveryState(t *testing.T, program string) {
	table, err := os.ReadFile("testdata/storefront_states.js")
	if err != nil {
		t.Fatal(err)
	}

	// The table drives the page, so the page must not poll.
	p := openTab(t, startStorefront(t, storefrontCommand(t, program))+"/?order=1", onLoad(`const later = setTimeout
		window.setTimeout = (step, pause, ...rest) => pause < 1000 && later(step, pause, ...rest)
		window.fetch = () => new Promise(() => {})`))
	p.await(`true`)
	p.run(fmt.Sprintf("%s\nawait checkEveryState(%s, %s)", table, storefrontValues(t, "orderState"), storefrontValues(t, "failure")))
}
