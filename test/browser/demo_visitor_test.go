//go:build integration

package browser

import (
	"fmt"
	"testing"

	"github.com/chromedp/chromedp"
)

func TestDemo_FirstScreenExplainsTheKey(t *testing.T) {
	t.Parallel()
	p := openTab(t, newAPI(t).URL)
	p.atEachWidth("demo-first", func() {
		p.assert(`['header p', '#keyless', '#break', '#charged'].every((selector) => {
			const box = document.querySelector(selector).getBoundingClientRect()
			return box.height > 0 && box.bottom <= 500
		})`)
		p.assert(`['key (an ID', keyless.innerText, document.getElementById('break').innerText]
			.every((words) => document.querySelector('header p').innerText.includes(words))`)
		p.assert(`/Name: \w+.*Password: demo-operator/.test(document.querySelector('header').innerText)`)
		p.assert(`!/\b(hops?|PSP|ack|guard|journal|idempotency)\b/i.test(document.body.innerText)`)
		p.assert(`[...document.querySelectorAll('.switch small:not(.guard)')].every((e) => e.offsetWidth > 100)`)
	})
}

func TestPhone_LateResponseLeavesANewerActionAlone(t *testing.T) {
	t.Parallel()
	p := openTab(t, newAPI(t).URL)

	// The held request sets out when the test calls release, which returns once the page has read the response.
	p.run(`const set = setTimeout, { json } = Response.prototype, read = Promise.withResolvers()
		window.setTimeout = (f, ms, ...args) => {
			if (ms !== 1500) return set(f, ms, ...args)
			window.release = () => (f(...args), read.promise)
		}
		Response.prototype.json = function () { return json.call(this).finally(() => this.status === 409 && set(read.resolve)) }`)
	p.click("hold", "tap")
	p.awaitStatus("No response")
	p.click("check")
	p.awaitStatus("the key is now void")
	p.click("tap")
	p.await(settled)

	p.run(`await release()`)
	p.atEachWidth("demo-late", func() {
		p.assert(`/^Paid \$30.00(?!.*held)/.test(document.getElementById('status').textContent)`)
		p.assert(`document.getElementById('a-status').textContent === '201'`)
	})
}

func TestPhone_OneTapIsNotCalledARetry(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	api.setPending(true)
	p := openTab(t, api.URL)
	p.click("tap")
	p.awaitStatus("still confirming")
	api.settle()
	p.await(settled)
	p.atEachWidth("demo-one-tap", func() {
		p.assert(`document.getElementById('status').textContent.startsWith('Paid $30.00')`)
	})
}

func TestPhone_ShowsTheMerchantInTheForm(t *testing.T) {
	t.Parallel()
	p := openTab(t, newAPI(t).URL)
	p.click("tap")
	p.await(settled + ` && balance.textContent === '$150.00 (m1)'`)

	p.do(chromedp.SetValue(chromedp.CSS("#payee"), "m2"))
	p.awaitStatus("Tap Pay")
	p.await(`balance.textContent === '$120.00 (m2)' && charged.textContent === 'not yet'`)
	p.atEachWidth("demo-other-merchant", func() { p.assert(`!tap.disabled`) })

	p.click("tap") // the same order number, but another order
	p.awaitStatus("Paid $30.00 to m2")
	p.do(chromedp.SetValue(chromedp.CSS("#payee"), "m1"))
	p.awaitStatus("Paid $30.00 to m1")
}

func TestPhone_UnreadableResponseGivesASentence(t *testing.T) {
	t.Parallel()
	p := openTab(t, newAPI(t).URL)
	p.run(`const working = fetch.bind(window)
		window.fetch = async (url, options) => url.endsWith('/payments') ? new Response('<h1>Slow down', { status: 429 }) : working(url, options)`)
	p.click("hold", "tap")
	p.awaitStatus("No response")
	p.click("tap")
	p.awaitStatus("The held request")
	p.atEachWidth("demo-unreadable", func() {
		p.assert(`/^The page cannot read .*429.*held request got the response 429\.$/.test(document.getElementById('status').textContent)`)
	})
}

func TestDemo_KeepsItsResultDuringAVisitToTheStory(t *testing.T) {
	t.Parallel()
	p := openTab(t, startServer(t).URL)
	p.click("keyless")
	p.await(settled)
	status, title := p.text("status"), p.text("proof-title")

	p.follow("#path a")
	p.awaitStory("naive")
	p.follow(`a[href="/"]`)
	p.await(`document.getElementById('total').textContent !== ''`)
	if got := p.text("proof-title"); got != title {
		t.Fatalf("got %q, want %q", got, title)
	}
	p.awaitEveryHop("harm")
	p.atEachWidth("demo-back", func() {
		p.assert(fmt.Sprintf(`document.getElementById('status').textContent === %q && charged.textContent === '3 times'`, status))
	})
}

func TestStory_ExplainsItsNamesAndFigures(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/story")
	p.awaitStory("main")
	p.press("[data-snap=P4]")
	p.atEachWidth("story-legend", func() {
		p.assert(`['A1', 'K1', 'H1', 'P1', 'PSP'].every((name) => document.getElementById('terms').innerText.includes(name))`)
		p.assert(`document.querySelector('header p').checkVisibility() && !/\b(3|12|15),?000\b/.test(document.body.innerText)`)
	})

	p.choose("window")
	p.atEachWidth("story-window", func() {
		p.assert(`[...document.querySelectorAll('.times .n + .time')].every((time) =>
			time.getBBox().x - time.previousSibling.getBBox().x - time.previousSibling.getBBox().width >= 5)`)
	})

	p.do(chromedp.Navigate(s.URL + "/story?id=X&retry_at=100"))
	p.awaitStory("X")
	p.atEachWidth("story-other-parameters", func() { p.assert(`moral.innerText.startsWith('With the default parameters')`) })

	p.run(`window.fetch = async () => new Response('null', { status: 429 })`)
	p.click("run")
	p.await(`trouble.textContent !== ''`)
	p.assert(`trouble.textContent.startsWith('The page cannot read the server’s response (status 429).')`)
}
