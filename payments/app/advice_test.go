package app_test

import (
	"encoding/json"
	"fmt"
	"html"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/admin"
	pspemulator "github.com/retryproof/retryproof/payments/psp/emulator"
)

var tripleKeys = []string{keyK1, keyK2, "a-third"}

// paidThreeTimes returns a world in which u1 has paid order 42 with each of tripleKeys.
func paidThreeTimes(t *testing.T) *world {
	t.Helper()
	w := newWorld(t, withOperators, withoutOrderGuard)
	for _, key := range tripleKeys {
		want(t, w.send(request{key: key}), http.StatusCreated, "")
		w.clock.Advance(time.Second)
	}
	w.deliver()
	return w
}

// shownPayment is the part of payment.json that "retryproof-payments show" has for support.
type shownPayment struct {
	Status        string
	Refunded      int64
	RefundPending int64 `json:"refund_pending"`
	Refundable    int64
	Advice        struct {
		Act    bool
		Refund int64
		Shown  string
	}
}

func (w *world) shownPayment(key string) (shown shownPayment) {
	w.t.Helper()
	got := w.getAsOperator("/admin/payment.json?id=" + string(idOf("u1", key)))
	if err := json.Unmarshal([]byte(got.body), &shown); err != nil || got.status != http.StatusOK {
		w.t.Fatalf("got %d %s, %v", got.status, got.body, err)
	}
	return shown
}

var refundLink = regexp.MustCompile(`id="follow"[^>]* href="(refund\?[^"]*)"`)

// readAdvice looks at a payment, and returns the ways to act on its advice later: Alice keeps the
// payment's page open, Bob keeps the refund's form open, and Olga keeps the output of the command line.
func (w *world) readAdvice(key string) []func() {
	w.t.Helper()
	w.clock.Advance(time.Millisecond)
	id := idOf("u1", key)
	advice := w.shownPayment(key).Advice
	if advice.Refund == 0 {
		return nil
	}

	link := refundLink.FindStringSubmatch(w.getAsOperator("/admin/payment?id=" + string(id)).body)
	if link == nil {
		w.t.Fatalf("the page of %s lacks the refund that its JSON advises", id)
	}
	path := "/admin/" + html.UnescapeString(link[1])
	bobsForm, _ := w.openForm("op-bob", path)
	script := fmt.Sprintf(`{"id":%q,"key":"%d","amount":"%d","shown":%q,"reason":"r"}`,
		id, w.clock.Now().UnixMicro(), advice.Refund, advice.Shown)

	return []func(){
		func() { bobsForm.submit() },
		func() { w.send(request{path: "/admin/refund.json", token: "t-olga", body: script}) },
		func() {
			if form, offered := w.openForm("op-alice", path); offered {
				form.submit()
			}
		},
	}
}

func permutations(items []string) (all [][]string) {
	if len(items) == 0 {
		return [][]string{nil}
	}
	for i, first := range items {
		for _, rest := range permutations(slices.Delete(slices.Clone(items), i, i+1)) {
			all = append(all, append([]string{first}, rest...))
		}
	}
	return all
}

func TestAdvice_InAnyOrderLeavesOneCharge(t *testing.T) {
	t.Parallel()
	nextRefund := func(f pspemulator.Fault) func(*world) { return func(w *world) { w.refundFault(f) } }
	merchantRefunds := func(w *world, amount string) {
		refund := refundK1(keyRa, amount)
		refund.token = "t-m1"
		w.send(refund)
	}

	for name, event := range map[string]func(w *world){
		"the merchant refunds the first":         func(w *world) { merchantRefunds(w, "3000") },
		"the merchant refunds part of the first": func(w *world) { merchantRefunds(w, "1000") },
		"the merchant's refund of the first is pending, and fails": func(w *world) {
			w.refundFault(pspemulator.Fault{Do: pspemulator.FailPending, By: 20 * time.Second, DeclineCode: "declined"})
			merchantRefunds(w, "3000")
		},
		"the first is refunded in the dashboard, and the webhook is late": func(w *world) { w.dashboardRefund(3000) },
		"the first is disputed": func(w *world) {
			w.dispute(3000)
			w.postWebhooks()
		},
		"a refund is rejected once":       nextRefund(pspemulator.Fault{Do: pspemulator.Decline, DeclineCode: "declined"}),
		"a refund has an unknown outcome": nextRefund(pspemulator.Fault{Do: pspemulator.LoseRequest}),
		"the bank returns a refund":       nextRefund(pspemulator.Fault{Do: pspemulator.FailLater, By: 20 * time.Second}),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, steps := range permutations(append([]string{"event"}, tripleKeys...)) {
				followAdvice(paidThreeTimes(t), steps, event)
				if t.Failed() {
					t.Fatalf("in the order %q", steps)
				}
			}
		})
	}
}

// followAdvice takes the steps: the event, or acting on all advice that a payment has had so far. It then
// lets pending refunds end, and acts on the new advice and on the old once more.
func followAdvice(w *world, steps []string, event func(*world)) {
	w.t.Helper()
	seen := map[string][]func(){}
	var order []shownPayment
	lookAtAll := func() {
		before := order
		order = []shownPayment{w.shownPayment(keyK1), w.shownPayment(keyK2), w.shownPayment("a-third")}
		if slices.Equal(order, before) {
			return // the same pages are open already
		}
		for _, key := range tripleKeys {
			seen[key] = append(seen[key], w.readAdvice(key)...)
		}
	}

	for _, step := range steps {
		lookAtAll()
		for _, act := range seen[step] {
			act()
		}
		// Once one charge is left, taking that away would not be the advice's doing.
		if step == "event" && w.core.Balance()["USD"] > 3000 {
			event(w)
		}
	}

	w.recoverFor(30 * time.Second)
	w.postWebhooks()
	lookAtAll()
	for _, key := range tripleKeys {
		for _, act := range seen[key] {
			act()
		}
	}

	w.wantProcessorBalance(3000)
	var left []int64
	for _, key := range tripleKeys {
		shown := w.shownPayment(key)
		left = append(left, shown.Refundable)
		if shown.Advice.Act {
			w.t.Errorf("%s: got advice to act on a settled order", key)
		}
	}
	if slices.Sort(left); !slices.Equal(left, []int64{0, 0, 3000}) {
		w.t.Errorf("got %v left, want one whole charge", left)
	}
}

func TestAdvice_OfConflictFollowsTheOrder(t *testing.T) {
	t.Parallel()
	w := paidThreeTimes(t)
	wantConflicts := func(settled bool) {
		t.Helper()
		conflicts := listed[admin.Conflict](w, "conflicts")
		if len(conflicts) != 2 {
			t.Fatalf("got %+v, want one for each duplicate", conflicts)
		}
		for _, c := range conflicts {
			if c.Advice.Settled != settled || strings.Contains(strings.ToLower(c.Detail), "refund") {
				t.Errorf("got %+v, want no stored advice, and settled to be %t", c, settled)
			}
		}
	}
	wantConflicts(false)

	w.readAdvice(keyK2)[0]()
	w.refundFault(pspemulator.Fault{Do: pspemulator.Processing, By: 5 * time.Second})
	w.readAdvice("a-third")[0]()
	for _, c := range listed[admin.Conflict](w, "conflicts") {
		if c.Advice.Settled {
			t.Errorf("got %+v, want it open while a refund can still fail", c)
		}
	}

	w.recoverFor(time.Minute)
	wantConflicts(true)
}

func TestAdvice_DoesNotRepeatARefundThatCannotSucceed(t *testing.T) {
	t.Parallel()
	for code, again := range map[string]int64{
		"charge_disputed":          0,
		"charge_already_refunded":  0,
		"expired_or_canceled_card": 0,
		"insufficient_funds":       1000,
	} {
		w := paid(t, withOperators)
		form := w.openConfirmation("op-alice", keyK1, "10")
		w.refundFault(pspemulator.Fault{Do: pspemulator.Decline, DeclineCode: code})
		form.wantStale(code)

		if got := w.shownPayment(keyK1); got.Status != "refund_failed" || got.Advice.Refund != again {
			t.Errorf("%s: got %+v, want the advice to refund %d", code, got, again)
		}
		if page := w.getAsOperator("/admin/payment?id=" + string(idOf("u1", keyK1))); !strings.Contains(page.body, code) {
			t.Errorf("the payment's page lacks the code %s", code)
		}
	}
}

func TestAdvice_KeepsThePaymentThatCannotBeRefunded(t *testing.T) {
	t.Parallel()
	for code, refundFirst := range map[string]int64{
		"expired_or_canceled_card": 3000,
		"charge_disputed":          0, // the second payment may be gone, so the first must stay
		"charge_already_refunded":  0,
	} {
		w := paidThreeTimes(t)
		w.refundFault(pspemulator.Fault{Do: pspemulator.Decline, DeclineCode: code})
		w.readAdvice(keyK2)[0]()

		first, second := w.shownPayment(keyK1).Advice.Refund, w.shownPayment(keyK2).Advice.Refund
		if first != refundFirst || second != 0 {
			t.Errorf("%s: got advice to refund %d and %d, want %d and 0", code, first, second, refundFirst)
		}
	}
}

func TestAdvice_LeavesDifferentAmountsToTheMerchant(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators, withoutOrderGuard)
	want(t, w.send(request{key: keyK2, amount: 4500}), http.StatusCreated, "")
	for _, key := range []string{keyK1, keyK2} {
		if got := w.shownPayment(key).Advice; !got.Act || got.Refund != 0 {
			t.Errorf("got %+v, want an operator to act, but no refund", got)
		}
	}
}

func TestAdvice_LeavesPartlyRefundedPaymentsToTheMerchant(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators, withoutOrderGuard)
	want(t, w.send(request{key: keyK2}), http.StatusCreated, "")

	// The buyer has got one payment's worth back, so any further refund would leave the order underpaid.
	w.openConfirmation("op-alice", keyK1, "15").wantAccepted()
	w.openConfirmation("op-alice", keyK2, "15").wantAccepted()
	for _, key := range []string{keyK1, keyK2} {
		if got := w.shownPayment(key).Advice; !got.Act || got.Refund != 0 {
			t.Errorf("got %+v, want an operator to act, but no refund", got)
		}
	}
}

func (w *world) recordConflict(key, detail string) {
	w.t.Helper()
	if _, err := admin.New(w.system.Client()).RecordConflict(w.t.Context(), idOf("u1", key), "webhook", detail); err != nil {
		w.t.Fatal(err)
	}
}

func TestAdvice_DoesNotRelyOnAPaymentThatHasAConflict(t *testing.T) {
	t.Parallel()
	w := paidThreeTimes(t)
	w.recordConflict(keyK1, "the processor reports that the charge has failed")
	if got := w.shownPayment(keyK2).Advice; !got.Act || got.Refund != 0 {
		t.Errorf("got %+v, want a review, because the payment to keep may not have charged the buyer", got)
	}
}

func TestAdvice_DuplicateDoesNotHideAnEarlierConflict(t *testing.T) {
	t.Parallel()
	w := paid(t, withOperators, withoutOrderGuard)
	want(t, w.send(request{key: keyK2}), http.StatusCreated, "")
	w.recordConflict(keyK2, "the processor reports another amount")
	w.clock.Advance(time.Second)
	w.deliver() // flags the duplicate, which replaces the conflict's detail

	w.openConfirmation("op-alice", keyK2, "30").wantAccepted()
	conflicts := listed[admin.Conflict](w, "conflicts")
	if len(conflicts) != 1 || conflicts[0].Advice.Settled {
		t.Errorf("got %+v, want a conflict that still needs a review", conflicts)
	}
}

func TestKeep_EndsTheAdviceToRefundThatPayment(t *testing.T) {
	t.Parallel()
	w := paidThreeTimes(t)
	stale := w.readAdvice(keyK2)
	if _, offered := w.openForm("op-alice", "/admin/keep?id="+string(idOf("u1", keyK1))); offered {
		t.Error("the payment that the order keeps anyway has the form")
	}

	form, offered := w.openForm("op-alice", "/admin/keep?id="+string(idOf("u1", keyK2)))
	if !offered {
		t.Fatal("the duplicate has no form")
	}
	for range 2 { // a double click
		want(t, form.submit(), http.StatusSeeOther, "")
	}
	for _, act := range stale {
		act()
	}
	w.wantProcessorBalance(9000)

	w.readAdvice("a-third")[0]()
	w.wantProcessorBalance(6000)
	for _, key := range []string{keyK1, keyK2} {
		if got := w.shownPayment(key); got.Status != "paid" || got.Advice.Act {
			t.Errorf("got %+v, want it paid, with nothing to do", got)
		}
	}
	for _, c := range listed[admin.Conflict](w, "conflicts") {
		if !c.Advice.Settled {
			t.Errorf("got %+v, want it settled", c)
		}
	}

	// The merchant can still change their mind.
	w.openConfirmation("op-alice", keyK2, "30").wantAccepted()
	w.wantProcessorBalance(3000)
}

func TestKeep_RejectsAStaleForm(t *testing.T) {
	t.Parallel()
	w := paidThreeTimes(t)
	form, _ := w.openForm("op-alice", "/admin/keep?id="+string(idOf("u1", keyK2)))
	w.openConfirmation("op-bob", keyK2, "10").wantAccepted()
	form.wantStale("USD 10.00", `value="ticket 7"`)
}
