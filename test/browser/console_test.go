//go:build integration

package browser

import (
	"context"
	"database/sql"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store/sqlite"
)

// post sends an authenticated POST and returns the status code.
func (s *server) post(path, token, key, body string, faults ...string) int {
	s.t.Helper()
	r, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, s.URL+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}

	r.Header.Set("Authorization", "Bearer "+token)
	r.Header.Set("Content-Type", "application/json")
	r.Header["Demo-Faults"] = faults
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}

	response, err := http.DefaultClient.Do(r)
	if err != nil {
		s.t.Fatal(err)
	}
	_ = response.Body.Close()
	return response.StatusCode
}

func orderOf(id string) string {
	return fmt.Sprintf(`{"order_id":%q,"amount":3000,"currency":"USD","payment_method":"pm_1","merchant_id":"m1"}`, id)
}

// hostile is an order ID containing markup and a bidirectional override.
const hostile = "<img src=x onerror=alert(1)>\u202e"

// signIn opens a page of the console, with the token of the demo's operator as the password.
func (s *server) signIn(page string, actions ...action) *tab {
	s.t.Helper()
	p := openTab(s.t, strings.Replace(s.URL, "://", "://me:demo-operator@", 1)+"/admin/search", actions...)
	p.do(chromedp.Navigate(s.URL + "/admin/" + page))
	p.await(`document.querySelector('.actor').textContent === 'Signed in as operator demo'`)
	return p
}

// skipSearchLag waits for an empty search for the unknown payment. It then makes its record look as if
// five minutes had passed since, and recovery had backed off.
func (s *server) skipSearchLag() {
	s.t.Helper()
	db, err := sql.Open("sqlite", sqlite.Config{Path: filepath.Join(s.data, "ledger.db")}.DSN())
	if err != nil {
		s.t.Fatal(err)
	}
	defer func() { _ = db.Close() }()

	const update = `UPDATE retryproof_operations
		SET created_at = created_at - ?1, first_call_at = first_call_at - ?1,
			calling_until = calling_until - ?1, doubt_until = doubt_until - ?1,
			search_empty_since = search_empty_since - ?1,
			next_attempt_at = next_attempt_at + ?1, due_at = due_at + ?1, row_version = row_version + 1
		WHERE state = 'UNKNOWN' AND search_empty_since > 0 AND coalesce(lease_expires_at, 0) = 0`

	ctx, cancel := context.WithTimeout(s.t.Context(), tabTimeout)
	defer cancel()
	await(ctx, s.t, "an empty search", func() bool {
		result, err := db.ExecContext(ctx, update, (5 * time.Minute).Microseconds())
		if err != nil {
			s.t.Fatal(err)
		}
		changed, _ := result.RowsAffected()
		return changed > 0
	})
}

// An operator finds an unknown payment, resolves it, dismisses a conflict and reconciles the day.
func TestConsole_ResolvesPaymentAndDismissesConflict(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	s.post("/outside/psp/_emulator/faults", "", "", `[{"operation":"charge","do":"error_500"}]`)
	if got := s.post("/payments", "demo-u1", "tap-1", orderOf(hostile)); got != http.StatusAccepted {
		t.Fatalf("got %d, want 202", got)
	}
	for _, key := range []string{"tap-2", "tap-3", "tap-3"} {
		if got := s.post("/payments", "demo-u2", key, orderOf("42"), "no-order-guard"); got != http.StatusCreated {
			t.Fatalf("%s: got %d, want 201", key, got)
		}
	}

	p := s.signIn("payments")
	p.inspect("payments")
	if got := p.text("found"); !strings.Contains(got, "<img src=x onerror=alert(1)>") || strings.Contains(got, "\u202e") {
		t.Errorf("the buyer's text: got %q, want escaped markup and no bidirectional override", got)
	}
	p.assert(`document.querySelectorAll('#nav a').length <= 10 && document.querySelectorAll('[type=search]').length === 1`)

	p.do(chromedp.SendKeys(chromedp.CSS("#search-text"), "tap-1"+kb.Enter))
	p.inspect("search")
	p.follow("a[href^='payment?id=']")
	p.inspect("payment")
	p.await(statusIs("Outcome unknown") + ` && document.querySelectorAll('#hops tbody tr').length === 10`)
	p.follow("[data-notice=unfinished] a")
	p.await(`!!document.getElementById('too-early')`)

	s.skipSearchLag()
	p.do(chromedp.Reload())
	p.inspect("request")
	p.stepIn()
	p.press("[value=VOID]")
	p.do(chromedp.SendKeys(chromedp.CSS("#reason"), "the processor has no charge, ticket 4711"))
	p.click("resolve")
	p.await(`!!document.querySelector('#submitted [data-value=done]')`)
	p.inspect("request")
	p.follow("a[href^='payment?id=']")
	p.await(statusIs("Not charged") + ` && !document.querySelector('[data-notice]')`)
	p.await(`document.getElementById('history').textContent.includes('ticket 4711')`)

	p.follow("nav [href=conflicts]") // the order that was paid twice
	p.inspect("conflicts")
	p.do(chromedp.SendKeys(chromedp.CSS("#reason"), "refunded"))
	p.assert(`!document.querySelector('.for-all button:enabled')`) // nothing is selected
	p.click("all", "dismiss")
	p.await(`location.pathname.endsWith('actions') && document.querySelectorAll('main [data-value=done]').length === 2`)

	for _, button := range []string{"run", "replay"} {
		p.do(chromedp.Navigate(s.URL + "/admin/reconcile"))
		p.inspect("reconcile")
		p.run(`day.value = new Date().toISOString().slice(0, 10)`)
		p.do(chromedp.SendKeys(chromedp.CSS("#reason"), "daily check"))
		p.click(button)
		p.await(`!!document.getElementById('report')`)
	}
	p.inspect("replay")
}

// statusIs returns the condition that a payment's page shows a status.
func statusIs(status string) string {
	return fmt.Sprintf(`document.getElementById('status')?.textContent === %q`, status)
}

func TestConsole_RefundsOrderChargedThreeTimes(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	demo := openTab(t, s.URL)
	demo.click("keyless")
	demo.await(settled)
	s.assertPayments(demo.ctx, 3)

	p := s.signIn("payments")
	p.follow("#paid_twice")
	p.await(`location.search.includes('paid_twice')`)
	p.follow("#today")
	p.await(`location.search.includes('from=') && document.getElementById('found')?.textContent.match(/Order paid 3 times/g).length === 3`)
	p.inspect("payments")
	p.follow("#found a")
	p.await(`!!document.querySelector('[data-notice=conflict]') && /Buyer notified/.test(document.getElementById('history').textContent)`)
	p.docsScreenshot("console", 1280, 860, chromedp.CaptureScreenshot())

	// The keyboard alone leads through both refunds.
	for _, next := range []string{"#order div:nth-child(2) a", "#back"} {
		p.inspect("payment")
		p.await(statusIs("Paid") + ` && !!document.querySelector('[data-notice=paid_twice]')`)
		p.run(p.awaitElement("#refund") + `.focus()`) // a live update may replace the link until then
		p.do(chromedp.KeyEvent(kb.Enter))
		p.inspect("refund")
		p.do(chromedp.SendKeys(chromedp.CSS("#reason"), "charged three times"+kb.Tab+kb.Enter))
		p.await(`document.getElementById('result')?.dataset.tone === 'good'`)
		p.inspect("refund")
		p.do(chromedp.SendKeys(chromedp.CSS(next), kb.Enter))
	}
	p.await(statusIs("Refunded") + ` && !document.querySelector('[data-notice=paid_twice]')`)

	p.follow("nav [href=conflicts]")
	p.inspect("conflicts")
	p.assert(`document.querySelectorAll('main .next a[href^="payment?"]').length === 2`)

	// The demo shows the processor's records, and the notifications of the refunds.
	demo.do(call(page.BringToFront, cdp.Empty{}))
	demo.await(`document.getElementById('total').textContent === 'Charged $90.00, refunded $60.00.'`)
	demo.await(`document.getElementById('alerts').textContent.startsWith('5 shown')`)
}

// The refund is partial, so the payment's amount would not stop a second one.
func TestConsole_ResubmittedFormRefundsOnce(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	s.post("/payments", "demo-u1", "tap-1", orderOf(hostile))

	p := s.signIn("payments")
	p.follow("#found a")
	p.follow("#refund")
	p.inspect("refund")
	confirmation, err := evaluate[string](p, `location.href`)
	if err != nil {
		t.Fatal(err)
	}

	p.navigateBy(`decimal.value = '5,5'; reason.value = 'damaged'; send.click()`)
	p.await(`!!document.querySelector('.field-error') && decimal.value === '5,5' && reason.value === 'damaged'`)
	p.inspect("refund")
	p.navigateBy(`decimal.value = '5.5'; send.click(); setTimeout(() => send.click())`)
	p.await(`!!document.getElementById('result')`)

	p.do(chromedp.Navigate(confirmation)) // as the Back button does
	p.await(`!!document.getElementById('spent') && !document.getElementById('send')`)
	p.follow("#back")
	p.inspect("payment")
	p.assert(statusIs("Partially refunded") + ` && /Refunded USD 5\.50 · Net USD 24\.50/.test(amounts.textContent)`)
}

func TestConsole_ViewerCannotRefund(t *testing.T) {
	t.Parallel()
	const buyer, viewer, operator = "token-of-the-buyer", "token-of-the-viewer", "token-of-the-operator"
	flags := []string{"--psp", "emulator", "--push", "emulator"}
	for flag, token := range map[string]string{"--tokens": buyer, "--viewers": viewer, "--operators": operator} {
		path := filepath.Join(t.TempDir(), "tokens.json")
		if err := os.WriteFile(path, fmt.Appendf(nil, `{%q:"ann"}`, token), 0o600); err != nil {
			t.Fatal(err)
		}
		flags = append(flags, flag, path)
	}
	s := startServer(t, flags...)
	s.post("/payments", buyer, "tap-1", orderOf("42"))

	id := payments.PaymentID(retrytype.Scope{Endpoint: "payments", Caller: "ann", Key: "tap-1"})
	form := fmt.Sprintf(`{"id":%q,"key":"k","amount":"3000","reason":"r"}`, id)
	if got := s.post("/admin/refund.json", viewer, "", form); got != http.StatusForbidden {
		t.Errorf("the viewer: got %d, want 403", got)
	}

	p := openTab(t, strings.Replace(s.URL, "://", "://me:"+viewer+"@", 1)+"/admin/search")
	p.do(chromedp.Navigate(s.URL + "/admin/payment?id=" + string(id)))
	p.await(statusIs("Paid") + ` && !document.querySelector('[href^=refund]')`)
	for _, path := range []string{"refund?key=k&id=" + string(id), "reconcile"} {
		p.do(chromedp.Navigate(s.URL + "/admin/" + path))
		p.await(`!!document.getElementById('read-only') && !document.querySelector('main button')`)
	}

	if got := s.post("/admin/refund.json", operator, "", form); got != http.StatusOK {
		t.Errorf("the operator: got %d, want 200", got)
	}
}

func TestConsole_ShowsRefundAndDispute(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	for range 2 {
		s.post("/payments", "demo-u1", "tap-1", orderOf("42"))
	}

	type found struct{ Payments []struct{ ID string } }
	id := get[found](t.Context(), t, s, "/payments").Payments[0].ID
	s.post("/payments/"+id+"/refunds", "demo-m1", "back-1", `{"amount":500}`)
	s.post("/outside/psp/_emulator/disputes", "", "", fmt.Sprintf(`{"payment":%q,"amount":1000}`, id))

	p := s.signIn("payment?id=" + id)
	p.await(`/Refund of USD 5\.00 completed[^]*USD 10\.00 disputed/.test(document.getElementById('history')?.textContent)`)
	p.await(statusIs("Disputed") + ` && /Buyer notified of the payment/.test(document.getElementById('history').textContent)`)
	p.await(`/Disputed USD 10\.00/.test(amounts.textContent) && !!document.querySelector('[data-notice=dispute]')`)
	p.inspect("payment")
}

// Each question starts on the console's first page, and takes at most three clicks.
func TestConsole_AnswersSupportsQuestions(t *testing.T) {
	t.Parallel()
	shop := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(shop.Close)
	webhooks := filepath.Join(t.TempDir(), "webhooks.json")
	endpoints := fmt.Appendf(nil, `{"m1":{"url":%q,"secrets":["whsec_%s"]}}`, shop.URL, strings.Repeat("c2Vj", 8))
	if err := os.WriteFile(webhooks, endpoints, 0o600); err != nil {
		t.Fatal(err)
	}
	s := startServer(t, "--webhooks", webhooks)

	s.post("/payments", "demo-u1", "tap-1", orderOf("1041"))
	refunds := "/payments/" + string(payments.PaymentID(retrytype.Scope{Endpoint: "payments", Caller: "u1", Key: "tap-1"})) + "/refunds"
	s.post("/outside/psp/_emulator/faults", "", "", `[{"operation":"refund","do":"decline","decline_code":"insufficient_funds"}]`)
	s.post(refunds, "demo-m1", "back-1", `{"amount":1800}`)
	s.post(refunds, "demo-m1", "back-2", `{"amount":500}`)
	for _, key := range []string{"tap-2", "tap-3"} {
		s.post("/payments", "demo-u2", key, orderOf("1042"), "no-order-guard")
	}

	for name, size := range supportScreens {
		p := s.signIn("", chromedp.EmulateViewport(size[0], size[1]))
		p.click("paid_twice")
		p.wantPage("paid-twice-"+name, "#paid_twice[aria-current]", `texts('#found [data-label=Order]')`, "1042,1042")
		p.click("refund_failed")
		p.wantPage("refund-failed-"+name, "#refund_failed[aria-current]", `/USD 18.00.*insufficient funds/.test(texts('#found .state'))`, "true")

		p.searchFor("search-text", "1041")
		p.wantPage("found-"+name, `#search-text[value="1041"]`, `texts('main a[href^="payment?"]')[0]`, "USD 30.00 for order 1041")
		p.follow(`main a[href^="payment?"]`)
		p.await(`/payment.succeeded.*404/.test(document.querySelector('[data-notice=shop_webhook]')?.textContent)`)
		p.wantPage("facts-"+name, "#amounts", `texts('#amounts')`, "Charged USD 30.00 · Refunded USD 5.00 · Net USD 25.00")
	}
}

func TestConsole_FitsNarrowDarkScreen(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	s.post("/outside/psp/_emulator/faults", "", "", `[{"operation":"charge","do":"error_500"}]`)
	s.post("/payments", "demo-u1", "tap-1", orderOf("41"))

	p := s.signIn("payments", dark(), chromedp.EmulateViewport(390, 844, chromedp.EmulateMobile))
	p.assert(`document.getElementById('found').getBoundingClientRect().top < 350`)
	p.follow("#found a")
	p.await(`!!document.querySelector('[data-notice=unfinished]')`)
	p.assertNoHorizontalScroll()
	p.docsScreenshot("console-phone", 390, 844, chromedp.CaptureScreenshot())
}
