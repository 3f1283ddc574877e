//go:build integration

package browser

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"github.com/retryproof/retryproof/patterns/push"
)

// offline sets the tab's emulated network state.
func offline(is bool) action {
	return chromedp.Func(func(ctx context.Context, t *chromedp.Target) error {
		_, err := cdp.Call(ctx, t, network.OverrideNetworkState,
			network.OverrideNetworkStateParams{Offline: is, DownloadThroughput: -1, UploadThroughput: -1})
		return err
	})
}

func TestPhone_ResumesWhenBackOnline(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	p := openTab(t, api.URL)
	p.do(offline(true))
	p.click("tap")
	p.awaitStatus("the request was not sent")
	p.awaitJournal("pending")
	p.do(offline(false))
	p.awaitJournal("done")
	p.awaitStatus("Online again. Paid $30.00 to m1.")
	p.await(settled)
}

func TestFaultSwitches_ResetAfterServerRestart(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p, other := openTab(t, s.URL), openTab(t, s.URL)
	p.serverWillDie()
	other.serverWillDie()
	p.click("slow")
	other.await(`document.getElementById('slow').checked && !document.getElementById('psp').checked`) // set elsewhere
	s.kill()
	p.click("psp")
	p.await(`document.getElementById('fault-status').textContent.includes('Could not update the fault')`)
	p.await(`document.getElementById('slow').checked && !document.getElementById('psp').checked`) // last known state
	s.start()
	for _, tab := range []*tab{p, other} { // faults are not persisted
		tab.await(`['psp', 'slow'].every((id) => !document.getElementById(id).checked && !document.getElementById(id).disabled)`)
	}

	p.await(`document.getElementById('fault-status').textContent === ''`)
	p.click("psp")
	await(p.ctx, t, "the switch", func() bool {
		return get[struct {
			Lost bool `json:"lose_psp_reply"`
		}](p.ctx, t, s, "/phone/faults").Lost
	})
}

func TestFaultSwitches_DisabledWhenUnsupported(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	api.mu.Lock()
	api.faults = nil // as with a real processor
	api.mu.Unlock()
	p := openTab(t, api.URL)
	p.expected = true // the browser notes the 404
	p.await(`['psp', 'slow'].every((id) => document.getElementById(id).disabled) && document.getElementById('fault-status').textContent.includes('not available on this server')`)
}

func TestPhone_ShowsNewestNotifications(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	send := func(to, replace, body string) {
		t.Helper()
		api.addPayment(replace, to, "7")
		if err := api.phone.Send(t.Context(), push.Notification{To: to, ReplaceID: replace, Title: "Payment received", Body: body}); err != nil {
			t.Fatal(err)
		}
	}

	for i := range 5 {
		send("u1", fmt.Sprintf("pay_%d", i), fmt.Sprintf("payment %d", i))
	}
	p := openTab(t, api.URL)
	p.order("7")
	notes := func(want string) {
		t.Helper()
		p.await(fmt.Sprintf(`[...document.querySelectorAll('#notes span')].map((e) => e.textContent).join() === %q`, want))
	}

	more := func(want, counts string) {
		t.Helper()
		p.await(fmt.Sprintf(`((e) => (e.hidden ? '' : e.textContent) === %q)(document.getElementById('notes-more')) && document.getElementById('alerts').textContent === %q`, want, counts))
	}

	notes("payment 4,payment 3,payment 2")
	more("2 more", "5 shown")
	p.await(`document.getElementById('notes').ariaLive === 'off'`) // they were there already
	p.run(`document.querySelectorAll('#notes li')[2].born = 'before'`)

	send("u1", "pay_2", "payment 2, refunded") // replaces the earlier notification
	notes("payment 2, refunded,payment 4,payment 3")
	more("2 more", "5 shown")
	p.await(`((li) => li.born === 'before' && li.textContent.includes('sent 2 times'))(document.querySelector('#notes li')) && document.getElementById('notes').ariaLive === 'polite'`)
	p.screenshot("notes")

	send("u2", "pay_9", "payment 9")
	p.do(chromedp.SetValue(chromedp.CSS("#buyer"), "u2"))
	notes("payment 9")
	more("", "1 shown")
	p.await(`document.getElementById('notes').ariaLive === 'off'`) // switching buyers announces nothing
}

// The server's data is reset while the browser keeps its journal.
func TestPhone_ClearsPaymentMissingFromServer(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	p := openTab(t, api.URL)
	p.click("tap")
	p.await(`document.querySelectorAll('#hops tbody tr').length === 7 && document.getElementById('state').textContent === 'SUCCEEDED'`)
	api.mu.Lock()
	api.payments, api.order = map[string]*payment{}, nil
	api.mu.Unlock()
	p.await(`document.getElementById('hops').hidden && document.getElementById('state').hidden && !document.getElementById('hops-none').hidden`)
	p.awaitJournal("done")
}

func TestPhone_ValidatesAmount(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	p.do(chromedp.SetValue(chromedp.CSS("#amount"), "1000000.00"))
	p.click("tap")
	p.awaitStatus("at most $999,999.99")
	p.do(chromedp.SetValue(chromedp.CSS("#amount"), "999999.99"))
	p.click("tap")
	p.awaitStatus("Paid $999,999.99")
}

func TestPhone_PaysAndRefundsAfterVoid(t *testing.T) {
	t.Parallel()
	s := startServer(t)
	p := openTab(t, s.URL)
	p.click("hold", "tap")
	p.awaitStatus("No response")
	p.click("check")
	p.awaitJournal("void")
	p.awaitStatus("too late: 409 void")
	p.click("tap")
	p.awaitStatus("Paid $30.00")
	p.click("refund")
	p.awaitStatus("Refunded $30.00, once")
	p.awaitJournal("done", "done", "void")
	p.await(`document.getElementById('refund').disabled && document.getElementById('refund').textContent === 'Refunded'`)
	p.await(`document.getElementById('balance').textContent === '$120.00 (m1)' && document.querySelector('#refunds li').dataset.state === 'SUCCEEDED'`)
	if got := s.charges(p.ctx); got != 1 {
		t.Errorf("got %d charges, want 1", got)
	}
}

// faultsOff returns 404 if fault injection is disabled, as it is with a real processor.
func (a *fakeAPI) faultsOff(w http.ResponseWriter) bool {
	if a.faults != nil {
		return false
	}
	problem(w, http.StatusNotFound, "not-found")
	return true
}

// A layout shift could make a second tap hit a different control.
func TestPhone_PayButtonDoesNotMove(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	for _, width := range []int64{320, 1280} {
		p := openTab(t, api.URL, chromedp.EmulateViewport(width, 900))
		place := func() string {
			t.Helper()
			got, err := evaluate[string](p,
				`((r) => [r.x, r.y + scrollY, r.width, r.height].join())(document.getElementById('tap').getBoundingClientRect())`)
			if err != nil {
				t.Fatal(err)
			}
			return got
		}
		p.order(fmt.Sprint("width-", width))
		want := place()
		see := func(what string) {
			t.Helper()
			if got := place(); got != want {
				t.Errorf("%d pixels, %s: the button is at %s, want %s", width, what, got, want)
			}
		}
		p.click("lose", "tap")
		p.awaitStatus("Tap again")
		see("no response")
		p.click("tap")
		p.await(settled)
		see("paid")
		_, before := p.middle("tap") // in viewport coordinates
		for i := range 6 {
			n := push.Notification{To: "u1", ReplaceID: fmt.Sprint(width, i), Title: "A title that goes on " + strings.Repeat("and on ", 9), Body: strings.Repeat("words ", 20)}
			api.addPayment(n.ReplaceID, "u1", fmt.Sprint("width-", width))
			if err := api.phone.Send(t.Context(), n); err != nil {
				t.Fatal(err)
			}
		}
		p.await(`document.getElementById('notes').textContent.includes('words')`)
		see("notes")
		if at, err := evaluate[float64](p, `((r) => r.y + r.height / 2)(document.getElementById('tap').getBoundingClientRect())`); err != nil || at != before {
			t.Errorf("%d pixels: with new notes the button is at %v on the screen, want %v (%v)", width, at, before, err)
		}
		p.click("refund")
		p.awaitStatus("Refunded")
		see("refunded")
	}
}

func TestPhone_StatusIsAboutTheOrderInTheForm(t *testing.T) {
	t.Parallel()
	p := openTab(t, newAPI(t).URL)
	p.order("42")
	p.click("tap")
	p.awaitStatus("Paid $30.00")
	p.await(settled)

	for _, c := range []struct{ field, other, original string }{{"order", "43", "42"}, {"buyer", "u2", "u1"}} {
		p.do(chromedp.SetValue(chromedp.CSS("#"+c.field), c.other))
		p.awaitStatus("Tap Pay")
		p.screenshot("phone-other-" + c.field)
		p.do(chromedp.SetValue(chromedp.CSS("#"+c.field), c.original))
		p.awaitStatus("Paid $30.00")
	}

	p.click("prune") // which moves on to the next order
	p.awaitStatus("Tap Pay")
}

func TestPhone_RunWithoutAKeyRecoversFromAnOutage(t *testing.T) {
	t.Parallel()
	p := openTab(t, startServer(t).URL)

	// The network is cut once the first payment has reached the server.
	p.run(`window.working = fetch.bind(window)
		let cut = false
		window.fetch = async (path, options) => {
			if (!cut && path !== '/payments') return working(path, options)
			if (!cut) await working(path, options)
			cut = true
			throw new TypeError('Failed to fetch')
		}`)
	p.click("keyless")
	p.awaitStatus("not known yet")
	p.assert(`document.getElementById('charged').textContent !== 'not yet'`)
	p.screenshot("phone-keyless-unreachable")

	p.run(`window.fetch = working`)
	p.awaitStatus("shows $30.00")
}
