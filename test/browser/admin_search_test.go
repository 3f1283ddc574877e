//go:build integration

package browser

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/store"
)

// supportScreens holds the sizes of a laptop and a phone.
var supportScreens = map[string][2]int64{"laptop": {1366, 768}, "phone": {390, 844}}

type supportMail struct {
	To      string `json:"to"`
	Subject string `json:"subject"`
}

// defineMail returns a function that starts n keyless emails, the first of them to Maria.
func (s *shop) defineMail() func(n int, subject string, options ...retryproof.StartOption) {
	job, err := retryproof.DefineJob(s.client, "mail", func(_ context.Context, m supportMail) error {
		switch m.Subject {
		case "Your invoice":
			return &retryproof.Failure{Code: "bounced", Message: "552 mailbox is full"}
		case "Reset your password":
			return errors.New("451 try again later")
		}
		return nil
	})
	s.must(err)

	return func(n int, subject string, options ...retryproof.StartOption) {
		s.clock.Advance(time.Minute)
		for i := range n {
			m := supportMail{fmt.Sprintf("user%d@example.com", i), subject}
			if i == 0 {
				m.To = "maria@example.com"
			}
			s.must(s.client.Transact(s.t.Context(), func(ctx context.Context, tx store.DB) error {
				_, err := job.Start(ctx, tx, m, options...)
				return err
			}))
		}
	}
}

// wantPage checks a JavaScript expression and the layout, once the page has an element.
func (p *tab) wantPage(name, selector, expression, want string) {
	p.t.Helper()
	p.awaitElement(selector)
	const texts = `(selector) => [...document.querySelectorAll(selector)].map((e) => e.textContent.trim())`
	got, err := evaluate[string](p, fmt.Sprintf(`((texts) => String(%s))(%s)`, expression, texts))
	if got != want {
		p.t.Errorf("%s: got %q (%v), want %q", name, got, err, want)
	}
	p.assertNoHorizontalScroll()
	p.screenshot(name)
}

// searchFor takes two clicks: on the field, and on its button.
func (p *tab) searchFor(field, text string) {
	p.t.Helper()
	p.click(field)
	p.do(chromedp.SendKeys(chromedp.CSS("#"+field), text))
	p.click("search")
}

func TestAdmin_FindsSevenEmailsAmong2000Jobs(t *testing.T) {
	s := newShop(t)
	start := s.defineMail()
	s.must(s.client.Every("invoices", retryproof.Daily(2, 30, time.UTC), func(context.Context, store.DB, time.Time) error {
		return nil
	}))
	start(200, "Welcome")
	s.run("recover:")
	s.clock.Advance(10 * 24 * time.Hour) // too old for the list of finished work
	s.run("schedule:")
	start(200, "Receipt for order 1041")
	start(200, hostile)
	s.run("recover:")
	start(20, "Your invoice")
	s.run("recover:")
	start(3, "Reset your password")
	s.run("manifest", "recover:")
	start(177, "How was your tea?", retryproof.At(s.clock.Now().Add(72*time.Hour)))
	start(1200, "December news")

	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	for name, size := range supportScreens {
		p := openTab(t, server.URL+"/staff/retries/queues", chromedp.EmulateViewport(size[0], size[1]))
		p.wantPage("queues-"+name, "#live",
			`[texts('[data-queue="operation/mail"] .badge'), texts('.schedule time').length]`, "20+,3+,1000+,177+,2")

		p.searchFor("search-text", "Maria@example.com")
		p.wantPage("emails-"+name, "#extent",
			`[texts('#work .state'), extent.textContent.match(/\d+/), texts('main img, [rel=next], #skipped').length]`,
			"Waiting,Scheduled,Retrying,Failed,Succeeded,Succeeded,Succeeded,2000,0")

		p.follow("nav [href=work]")
		p.follow(`#states [href="work?state=retrying"]`)
		p.wantPage("retrying-"+name, `[aria-current][href="work?state=retrying"]`, `texts('#work .error').length`, "3")
	}
}

func TestAdmin_SearchGoesOnAndKeepsItsMatches(t *testing.T) {
	s := newShop(t)
	start := s.defineMail()
	for range 7 {
		start(800, "December news")
	}

	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	p := openTab(t, server.URL+"/staff/retries/search?contains=maria@")
	p.wantPage("search-partial", "[rel=next]", `extent.textContent.match(/\d+/)`, "5000")
	p.press("[rel=next]")
	p.wantPage("search-complete", ".pages:not(:has([rel=next]))",
		`[texts('#work tbody tr').length, extent.textContent.match(/\d+/)]`, "7,5600")
}

func TestConsole_OpensOnLatestPaymentsAndFindsAnOrder(t *testing.T) {
	s := startServer(t)
	s.post("/payments", "demo-u1", "tap-1", orderOf("1041"))
	s.post("/payments", "demo-u2", "tap-2", orderOf("1042"))
	s.post("/outside/psp/_emulator/faults", "", "", `[{"operation":"charge","do":"error_500"}]`)
	s.post("/payments", "demo-u1", "tap-3", orderOf("1043"))

	for name, size := range supportScreens {
		p := s.signIn("", chromedp.EmulateViewport(size[0], size[1]))
		p.wantPage("payments-"+name, "#found", `[texts('nav a')[0], texts('#found :is(.state, [data-label=Order])')]`,
			"Payments,Outcome unknown,1043,Paid,1042,Paid,1041")

		p.searchFor("search-text", "1042")
		p.wantPage("order-"+name, `#search-text[value="1042"]`, `texts('main a[href^="payment?"]')[0]`, "USD 30.00 for order 1042")
		p.follow(`main a[href^="payment?"]`)
		p.wantPage("timeline-"+name, "#history", `[texts('#status'), texts('#history b').slice(0, 2), texts('#amounts b')]`,
			"Paid,Payment requested,Charged USD 30.00,Net USD 30.00")
	}
}
