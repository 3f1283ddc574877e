package browser

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// post sends an authenticated POST and returns the status code.
func (s *server) post(path, token, key, body string) int {
	s.t.Helper()
	r, err := http.NewRequestWithContext(s.t.Context(), http.MethodPost, s.URL+path, strings.NewReader(body))
	if err != nil {
		s.t.Fatal(err)
	}

	r.Header.Set("Authorization", "Bearer "+token)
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

// signIn opens the console as the demo's operator.
func (s *server) signIn(actions ...action) *tab {
	s.t.Helper()
	p := openTab(s.t, s.URL+"/ops", actions...)
	p.await(`document.activeElement.id === 'token'`)
	p.do(chromedp.SendKeys(chromedp.CSS("#token"), "demo-operator"+kb.Enter))
	p.await(`document.getElementById('who').textContent === 'Signed in as demo.'`)
	p.await(`/totals checkpoint\D*\d/.test(document.getElementById('lag').textContent)`)
	return p
}

// rows waits until a table has n rows.
func (p *tab) rows(id string, n int) {
	p.t.Helper()
	p.await(fmt.Sprintf(`document.querySelectorAll('#%s tbody tr').length === %d`, id, n))
}

// An operator finds an unknown payment, rechecks it, resolves it manually and dismisses a conflict.
func TestConsole_ResolvesPaymentAndDismissesConflict(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	if got := s.post("/outside/psp/_emulator/faults", "", "", `[{"operation":"charge","do":"error_500"}]`); got != http.StatusOK {
		t.Fatalf("fault: got %d", got)
	}

	for key, want := range map[string]int{"tap-1": http.StatusAccepted} {
		if got := s.post("/payments", "demo-u1", key, orderOf(hostile)); got != want {
			t.Fatalf("%s: got %d, want %d", key, got, want)
		}
	}

	for _, key := range []string{"tap-2", "tap-3", "tap-3"} {
		if got := s.post("/payments", "demo-u2", key, orderOf("42")); got != http.StatusCreated {
			t.Fatalf("%s: got %d, want 201", key, got)
		}
	}

	p := s.signIn()
	p.rows("unknown", 1)
	p.rows("dead-letters", 1) // the order that was paid twice
	p.assertNoHorizontalScroll()
	p.screenshot("console")
	p.docsScreenshot("console", 1280, 900, chromedp.CaptureScreenshot())

	p.do(chromedp.SendKeys(chromedp.CSS("#name"), "tap-1"+kb.Enter))
	p.rows("found", 1)
	if got := p.text("found"); !strings.Contains(got, "<img src=x onerror=alert(1)>") || strings.Contains(got, "\u202e") {
		t.Errorf("the buyer's text: got %q, want escaped markup and no bidirectional override", got)
	}

	p.await(`document.activeElement.id === 'results-title'`)
	p.do(chromedp.Click(chromedp.CSS("#found a")))
	p.await(`document.getElementById('state').textContent === 'UNKNOWN' && document.activeElement.id === 'payment-title'`)
	p.rows("hops", 10)
	p.click("recheck")
	p.await(`document.getElementById('status').textContent.startsWith('Rechecking with the processor')`)
	p.await(`[...document.querySelectorAll('#evidence td')].some((c) => c.textContent === 'operator demo')`)
	p.screenshot("console-payment")
	p.await(`(() => { const o = document.getElementById('outcome'); o.value = 'VOID'; o.dispatchEvent(new Event('change')); return document.getElementById('reference-line').hidden })()`)
	p.do(chromedp.SendKeys(chromedp.CSS("#reason"), "the processor has no charge, ticket 4711"+kb.Enter))
	p.await(`document.getElementById('state').textContent === 'VOID' && document.getElementById('decide').hidden`)
	p.await(`document.getElementById('evidence').textContent.includes('ticket 4711')`)

	p.do(chromedp.Click(chromedp.CSS("#payment .back")))
	p.rows("unknown", 0)
	p.do(chromedp.Click(chromedp.CSS("#dead-letters button")))
	p.rows("dead-letters", 0)
	p.click("leave")
	p.await(`document.getElementById('inside').hidden && sessionStorage.length === 0`)
}

// If the selected refund is resolved while the operator is typing, the form must not switch to
// another refund.
func TestConsole_ClearsSelectionResolvedConcurrently(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	if got := s.post("/payments", "demo-u1", "tap-1", orderOf("41")); got != http.StatusCreated {
		t.Fatalf("got %d, want 201", got)
	}

	p := s.signIn()
	p.do(chromedp.SendKeys(chromedp.CSS("#name"), "tap-1"+kb.Enter))
	p.rows("found", 1)
	payment := p.text("found a")
	s.post("/outside/psp/_emulator/faults", "", "",
		`[{"operation":"refund","do":"error_500"},{"operation":"refund","do":"error_500"}]`)
	for _, key := range []string{"back-1", "back-2"} {
		if got := s.post("/payments/"+payment+"/refunds", "demo-m1", key, `{"amount":100}`); got != http.StatusAccepted {
			t.Fatalf("%s: got %d, want 202", key, got)
		}
	}

	p.do(chromedp.Click(chromedp.CSS("#found a")))
	p.await(`document.getElementById('about').length === 2`)
	chosen, err := evaluate[string](p,
		`(() => { const a = document.getElementById('about'); a.selectedIndex = 1; return a.value })()`)
	if err != nil {
		t.Fatal(err)
	}
	if got := s.post("/operator/payments/"+payment+"/refunds/"+chosen+"/resolution", "demo-operator", "", `{"state":"VOID","reason":"a colleague was faster"}`); got != http.StatusOK {
		t.Fatalf("resolution: got %d, want 200", got)
	}
	p.await(`document.getElementById('about').length === 1`)
	p.await(`document.getElementById('about').value === '' && !document.getElementById('resolution').checkValidity()`)
}

func TestConsole_FitsNarrowDarkScreen(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	s.post("/outside/psp/_emulator/faults", "", "", `[{"operation":"charge","do":"error_500"}]`)
	s.post("/payments", "demo-u1", "tap-1", orderOf("41"))
	s.post("/payments", "demo-u1", "tap-2", orderOf("42"))
	s.post("/payments", "demo-u1", "tap-3", orderOf("42"))
	p := s.signIn(dark(), chromedp.EmulateViewport(390, 844, chromedp.EmulateMobile))
	p.rows("unknown", 1)
	p.rows("dead-letters", 1)
	p.assertNoHorizontalScroll()
	p.screenshot("console-phone")
	p.docsScreenshot("console-phone", 390, 844, chromedp.FullScreenshot(100))
	p.do(chromedp.Click(chromedp.CSS("#unknown a")))
	p.rows("hops", 10)
	p.assertNoHorizontalScroll()
	p.screenshot("console-phone-payment")
}

func TestConsole_ShowsDispute(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	s.post("/payments", "demo-u1", "tap-1", orderOf("42"))
	p := s.signIn()

	type found struct{ Payments []struct{ ID string } }
	id := get[found](t.Context(), t, s, "/payments").Payments[0].ID
	s.post("/outside/psp/_emulator/disputes", "", "", fmt.Sprintf(`{"payment":%q,"amount":1000}`, id))

	p.await(fmt.Sprintf(`(location.hash = %q) !== ''`, id))
	p.await(`/debit of \$10\.00\s*payment\.disputed/.test(document.getElementById('evidence').textContent)`)
	p.await(`/Disputed\s*\$10\.00/.test(document.getElementById('facts').textContent)`)
	p.screenshot("console-dispute")
}

func TestConsole_RejectsInvalidToken(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL+"/ops")
	p.expected = true // Chromium logs the 401
	p.await(`document.activeElement.id === 'token'`)
	p.do(chromedp.SendKeys(chromedp.CSS("#token"), "demo-u1"+kb.Enter))
	p.awaitStatus("Invalid operator token")
	p.await(`!document.getElementById('enter').hidden && document.getElementById('inside').hidden && sessionStorage.length === 0`)
}
