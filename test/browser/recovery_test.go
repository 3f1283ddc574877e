//go:build integration

package browser

import (
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// resolve returns the state of a key, voiding it if it has not been seen.
func (a *fakeAPI) resolve(w http.ResponseWriter, r *http.Request) {
	who, key := caller(r), r.Header.Get("Idempotency-Key")
	if who == "" || key == "" {
		problem(w, 400, "invalid")
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.statusChecks = append(a.statusChecks, sent{key: key, caller: who})
	a.notify()
	p := a.payments[who+":"+key]
	if p == nil {
		p = &payment{id: "pay_void" + key[:4], caller: who, state: "VOID"}
		a.payments[who+":"+key] = p
	}
	if a.settleOnCheck && p.state == "PROCESSING" {
		p.state = "SUCCEEDED"
	}

	switch {
	case p.running:
		w.Header().Set("Retry-After", "1")
		problem(w, 409, "in-progress")
	case p.state == "PROCESSING":
		writePayment(w, p, p.state)
	default:
		reply(w, 200, map[string]any{"id": p.id, "state": p.state, "amount": p.amount, "currency": "USD"})
	}
}

// refund refunds the full payment idempotently.
func (a *fakeAPI) refund(w http.ResponseWriter, r *http.Request) {
	found, ok := a.find(w, r)
	if !ok {
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	a.refundsSent = append(a.refundsSent, sent{key: r.Header.Get("Idempotency-Key"), caller: found.caller})
	a.notify()
	for _, p := range a.order {
		if p.id != found.id {
			continue
		}
		if p.refunded > 0 {
			w.Header().Set("Idempotency-Replayed", "true")
		}
		p.refunded = p.amount
		status, body := 201, refundOf(p, a.pending)
		if a.pending {
			status = 202
		}
		reply(w, status, body)
	}
}

func (a *fakeAPI) refunds(w http.ResponseWriter, r *http.Request) {
	p, ok := a.find(w, r)
	if !ok {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	list := []map[string]any{}
	if p.refunded > 0 {
		list = append(list, refundOf(&p, a.pending))
	}
	reply(w, 200, map[string]any{"payment_id": p.id, "refunded": p.refunded, "refunds": list})
}

func refundOf(p *payment, pending bool) map[string]any {
	state := "SUCCEEDED"
	if pending {
		state = "PROCESSING"
	}
	return map[string]any{"id": "ref_" + p.id, "payment_id": p.id, "state": state, "amount": p.refunded, "currency": "USD"}
}

// count returns the length of one of the request logs.
func (a *fakeAPI) count(of *[]sent) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(*of)
}

func TestStatusCheck_VoidsLateRequest(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	p := openTab(t, api.URL)
	p.click("hold", "tap")
	p.awaitStatus("check whether it went through")
	p.awaitJournal("pending")
	if got := len(api.awaitSends(p.ctx, t, 0)); got != 0 {
		t.Fatalf("%d sends arrived, want the request held", got)
	}

	p.screenshot("held")
	p.click("check")
	p.awaitStatus("the key is now void")
	p.awaitJournal("void")
	p.await(`document.getElementById('check').hidden && document.getElementById('tap').textContent === 'Pay $30.00'`)
	p.await(`document.activeElement.id === 'status'`)
	p.awaitStatus("too late: 409 void")
	p.screenshot("void")
	if got := p.text("a-code"); got != "void" {
		t.Errorf("code = %q, want void", got)
	}
	if got := api.charges(); got != 0 {
		t.Errorf("%d charges, want none", got)
	}

	p.click("tap")
	p.awaitStatus("Paid $30.00")
	p.awaitJournal("done", "void")
	sends := api.awaitSends(p.ctx, t, 2)
	if len(sends) != 2 || sends[0].key == sends[1].key || api.charges() != 1 {
		t.Errorf("sends = %v and %d charges, want the late one, a new key, and one charge", sends, api.charges())
	}
}

func TestStatusCheck_ShowsLateResponseThatOvertakesIt(t *testing.T) {
	t.Parallel()
	// The client reads the status check's body only after the page has read the late request's.
	overtaken := onLoad(`{
	  const { text, json } = Response.prototype, late = Promise.withResolvers();
	  Response.prototype.text = function () { return late.promise.then(() => text.call(this)) };
	  Response.prototype.json = function () { return json.call(this).finally(() => this.status === 409 && late.resolve()) };
	}`)
	p := openTab(t, newAPI(t).URL, overtaken)
	p.click("hold", "tap")
	p.awaitStatus("No response")

	p.click("check")
	p.awaitStatus("the key is now void")
	if got := p.text("status"); !strings.Contains(got, "too late: 409 void") {
		t.Errorf("status = %q, want the late response too", got)
	}
}

func TestPhone_HeldRequestIsReplayed(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	p := openTab(t, api.URL)
	p.click("hold", "tap")
	p.awaitStatus("No response")
	p.click("tap")
	p.awaitStatus("did not run again")
	p.awaitJournal("done")
	sameKey(t, api.awaitSends(p.ctx, t, 2), 2)
	if got := api.charges(); got != 1 {
		t.Errorf("%d charges, want 1", got)
	}
}

func TestStatusCheck_FindsPaymentAfterLostResponse(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	p := openTab(t, api.URL)
	p.click("lose", "tap")
	p.awaitStatus("No response")
	p.click("lose", "check") // this response is lost too
	p.awaitStatus("No response to the status check")
	p.awaitJournal("pending")
	p.click("offline", "check")
	p.awaitStatus("the status check was not sent")
	p.click("offline", "check")
	p.awaitStatus("Yes: $30.00 was paid to m1.")
	p.awaitJournal("done")
	sameKey(t, api.awaitSends(p.ctx, t, 1), 1)
	if got := api.count(&api.statusChecks); got != 2 {
		t.Errorf("%d status checks arrived, want 2", got)
	}
	p.await(`document.getElementById('tap').disabled && document.querySelectorAll('#hops tbody tr').length === 7`)
}

func TestStatusCheck_WaitsForSendAndKeepsPendingKey(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	api.hold()
	p := openTab(t, api.URL)
	p.click("lose", "tap")
	api.awaitSends(p.ctx, t, 1)
	other := openTab(t, api.URL)
	other.awaitStatus("Another tab is sending")
	other.click("check")
	other.awaitStatus("Checking the payment status")
	if got := api.count(&api.statusChecks); got != 0 {
		t.Errorf("%d status checks while the first tab's send is under way, want none", got)
	}

	api.release()
	other.awaitStatus("Yes: $30.00 was paid")
	other.awaitJournal("done")
	p.awaitStatus("Paid $30.00 to m1.") // both tabs show the result
	sameKey(t, api.awaitSends(p.ctx, t, 1), 1)

	api.setPending(true)
	other.click("next", "tap")
	other.awaitStatus("still confirming")
	other.click("check")
	other.awaitStatus("still in progress")
	other.awaitJournal("pending", "done")

	// If the payment succeeded any earlier, polling could find that first and hide the button.
	api.mu.Lock()
	api.settleOnCheck = true
	api.mu.Unlock()
	other.click("check")
	other.awaitJournal("done", "done")
}

func TestRefund_LostResponseRefundsOnce(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	p := openTab(t, api.URL)
	p.click("tap")
	p.awaitStatus("Paid $30.00")
	p.await(`document.querySelectorAll('#hops tbody tr').length === 7`)
	if got := p.text("refund"); got != "Refund $30.00" {
		t.Errorf("button = %q", got)
	}

	p.click("lose")
	p.do(chromedp.Focus(chromedp.CSS("#refund")), chromedp.SendKeys(chromedp.CSS("#refund"), kb.Enter)) // by keyboard
	p.awaitStatus("The refund may have succeeded")
	p.awaitJournal("pending", "done")
	p.await(`document.getElementById('refund').textContent === 'Refund again'`)
	p.click("refund")
	p.awaitStatus("already refunded $30.00")
	p.awaitJournal("done", "done")
	p.await(`document.getElementById('refund').disabled && document.getElementById('refund').textContent === 'Refunded'`)
	p.await(`document.activeElement.id === 'status'`)
	p.await(`document.querySelector('#refunds li').textContent.startsWith('Refund $30.00SUCCEEDED')`)
	p.await(`[...document.querySelectorAll('#journal .badge')].map((b) => b.textContent).join() === 'refund sent,paid'`)
	if got, err := evaluate[int](p, `document.querySelectorAll('#hops tbody tr').length`); got != 7 || err != nil {
		t.Errorf("%d hops, want 7 (%v)", got, err)
	}

	api.mu.Lock()
	sameKey(t, api.refundsSent, 2)
	api.mu.Unlock()
	p.screenshot("refunded")
}

func TestRefund_PendingSettlesAfterReload(t *testing.T) {
	t.Parallel()
	api := newAPI(t)
	p := openTab(t, api.URL)
	p.order("42")
	p.click("tap")
	p.awaitStatus("Paid $30.00")
	api.setPending(true)
	p.click("refund")
	p.awaitStatus("still confirming the refund of $30.00")
	p.await(`document.querySelector('#refunds .badge').textContent === 'PROCESSING'`)
	p.run(`window.born = 'before'`)
	p.do(chromedp.Reload())
	p.await(`window.born === undefined && document.getElementById('status').textContent.includes('Resumed after a restart')`)
	p.await(`document.getElementById('refund').textContent === 'Refund again' && document.getElementById('order').value === '42'`)
	api.setPending(false)
	p.awaitJournal("done", "done")
	p.await(`document.querySelector('#refunds .badge').textContent === 'SUCCEEDED'`)
}
