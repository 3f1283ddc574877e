//go:build integration

package browser

import (
	"bufio"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/retryproof/retryproof/examples/storefront/fakestripe"
	"github.com/retryproof/retryproof/internal/testing/testservice"
)

// The subtests share one build of the example.
func TestStorefront_RunsAsInItsGuide(t *testing.T) {
	t.Parallel()
	testservice.Chromium(t)
	program := filepath.Join(t.TempDir(), "storefront")
	build := exec.Command("go", "build", "-ldflags=-s -w", "-o", program, "../../examples/storefront")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}

	for name, test := range map[string]func(*testing.T, string){
		"pays by link and by challenge": storefrontPays,
		"double clicks":                 storefrontDoubleClicks,
		"late webhook":                  storefrontSettlesWithoutAWebhook,
		"extra payments":                storefrontShowsRefunds,
		"declines":                      storefrontShowsDeclines,
		"failed and slow polls":         storefrontSurvivesBadPolls,
		"a decline and an open payment": storefrontDoubtsAnEarlierDecline,
		"a decline and a lost response": storefrontForgetsAnEarlierDecline,
		"clicks":                        storefrontShowsEachClick,
		"a second tap":                  storefrontKeepsItsButtonsInPlace,
		"a late link":                   storefrontIgnoresALateLink,
		"a stopped navigation":          storefrontEndsAStoppedClick,
		"errors beside an open link":    storefrontNamesErrorsBesideALink,
		"every state":                   storefrontShowsEveryState,
		"restart":                       storefrontRestarts,
		"sandbox":                       storefrontSandbox,
		"sandbox without a test key":    storefrontRejectsKey,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, program)
		})
	}
}

func storefrontCommand(t *testing.T, program string, flags ...string) *exec.Cmd {
	process := exec.CommandContext(t.Context(), program, append([]string{"-listen", "127.0.0.1:0"}, flags...)...)
	process.Dir, process.Env = t.TempDir(), os.Environ()
	return process
}

// startStorefront returns the shop's URL.
func startStorefront(t *testing.T, process *exec.Cmd) string {
	t.Helper()
	process.Stderr = os.Stderr
	out, err := process.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := process.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = process.Wait() })

	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatalf("the storefront did not start: %v", err)
	}
	words := strings.Fields(line)
	return words[len(words)-1]
}

func storefrontPays(t *testing.T, program string) {
	url := startStorefront(t, storefrontCommand(t, program))
	p := openTab(t, url)
	awaitState := func(state string) {
		t.Helper()
		p.await(`document.getElementById('state').dataset.state === '` + state + `'`)
	}
	placeOrder := func() {
		t.Helper()
		p.follow(`footer a[href="/"]`)
		p.follow("#tea")
		awaitState("open")
	}

	placeOrder()
	p.screenshot("storefront-order")
	p.follow("#link")
	p.screenshot("storefront-link")
	p.follow("#approve")
	awaitState("paid")
	p.screenshot("storefront-paid")

	placeOrder()
	p.run(`document.getElementById('card').value = 'pm_card_threeDSecure2Required'`)
	p.follow("#charge")
	p.screenshot("storefront-challenge")
	p.follow("#approve")
	awaitState("paid")

	placeOrder()
	p.follow("#link")
	p.follow("#decline")
	awaitState("open")
	p.press("#cancel")
	awaitState("canceled")
}

func storefrontDoubleClicks(t *testing.T, program string) {
	url := startStorefront(t, storefrontCommand(t, program))
	p := openTab(t, url)

	// The second click comes after the shop has handled the first, but before the page has its response.
	clickTwice := func(selector string) {
		t.Helper()
		p.run(`const send = fetch
			window.bodies = []
			const released = new Promise((resolve) => { window.release = resolve })
			window.fetch = async (path, options) => {
				const response = await send(path, options)
				if (options?.method === 'POST' && !path.endsWith('/settle')) {
					bodies.push(await response.clone().text())
					await released
				}
				return response
			}`)
		p.press(selector)
		p.await(`bodies.length === 1`)

		// A click that the browser counts as a double click is ignored. A slower one is sent.
		p.run(`const working = fetch
			let sent = false
			window.fetch = () => new Promise(() => { sent = true });
			` + p.awaitElement(selector) + `.dispatchEvent(new MouseEvent('click', {detail: 2}))
			window.fetch = working
			if (sent) throw new Error('the double click was sent')`)
		p.run(p.awaitElement(selector) + `.onclick()`) // a poll during the first may have disabled the button
		p.await(`bodies.length === 2`)
		p.run(`if (bodies[0] !== bodies[1]) throw new Error(bodies.join(' and '))`)
		p.navigateBy(`release()`)
	}

	for _, button := range []string{"#link", "#charge"} {
		p.follow(`footer a[href="/"]`)
		clickTwice("#tea")
		p.await(`document.getElementById('state').dataset.state === 'open'`)
		p.run(`document.getElementById('card').value = 'pm_card_threeDSecure2Required'`)
		clickTwice(button)
		p.follow("#approve")
		p.await(`document.getElementById('state').dataset.state === 'paid'`)
	}
}

func storefrontSandbox(t *testing.T, program string) {
	var called atomic.Value
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		called.Store(r.Host)
		w.WriteHeader(http.StatusForbidden)
	}))
	t.Cleanup(proxy.Close)
	process := storefrontCommand(t, program, "-sandbox")
	process.Env = append(process.Env, "STRIPE_TEST_KEY=sk_test_123", "HTTPS_PROXY="+proxy.URL, "NO_PROXY=localhost")
	url := startStorefront(t, process)

	forged := fakestripe.New(url, url+"/webhooks/stripe").Event("balance.available", map[string]any{})
	response, err := http.DefaultClient.Do(forged)
	if err != nil {
		t.Fatal(err)
	}
	_ = response.Body.Close()
	if response.StatusCode != http.StatusBadRequest {
		t.Errorf("the fake's webhook got %d, want 400", response.StatusCode)
	}

	p := openTab(t, url)
	p.mu.Lock()
	p.expected = true // the proxy makes the link fail with 503
	p.mu.Unlock()
	p.follow("#tea")
	p.await(`document.getElementById('link').checkVisibility() && !document.getElementById('charge').checkVisibility()`)
	p.press("#link")
	p.awaitOrder("open", "not confirmed")
	p.screenshot("storefront-sandbox")
	if called.Load() != "api.stripe.com:443" {
		t.Errorf("called %v, want Stripe", called.Load())
	}
}

func storefrontRejectsKey(t *testing.T, program string) {
	for _, key := range []string{"", "sk_live_hunter", "rk_live_hunter", "pk_test_hunter", "sk_live_sk_test_hunter"} {
		process := storefrontCommand(t, program, "-sandbox")
		process.Env = append(process.Env, "STRIPE_TEST_KEY="+key)
		out, err := process.CombinedOutput()

		text := string(out)
		oneHint := strings.Count(text, "\n") == 1 && strings.Contains(text, "STRIPE_TEST_KEY")
		if err == nil || !oneHint || strings.Contains(text, "hunter") {
			t.Errorf("%q: got %v and %q, want a failure with one line, without the key", key, err, text)
		}
	}
}
