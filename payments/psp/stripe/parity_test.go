package stripe_test

import (
	"context"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/psp/stripe"
	"github.com/retryproof/retryproof/retrytype"
)

// Simulations apply to production only if both transports return the same results.
func TestParity_Charges(t *testing.T) {
	t.Parallel()
	run := func(pick func(*world) *stripe.Client) []any {
		w := newWorld(t)
		c := pick(w)
		var results []any
		note := func(charge psp.Charge, err error) {
			results = append(results, charge, retrytype.OutcomeOf(err), retrytype.CodeOf(err))
		}
		call := func(key, method string) { // charges, then looks up the result
			r := request(key)
			r.Method = method
			note(c.Charge(context.Background(), r))
			found, err := c.Find(context.Background(), "pay_7")
			results = append(results, len(found), retrytype.CodeOf(err))
		}
		for _, f := range []emulator.Fault{
			{Do: emulator.LoseRequest}, {Do: emulator.LoseReply}, {Do: emulator.RateLimited}, {Do: emulator.Error500},
			{Do: emulator.Error500, When: emulator.AfterEffect}, {Do: emulator.Decline, DeclineCode: "lost_card"},
			{Do: emulator.Processing, By: time.Minute}, {Do: emulator.Delay, By: time.Second},
		} {
			f.Operation = emulator.OperationCharge
			w.faults(f)
			key := string(f.Do) + string(f.When)
			call(key, "pm_1")
			call(key, "pm_1")
			call(key, "pm_2")
		}
		call("declined", "pm_declined")
		call("nonsense", "nonsense")
		note(c.Retrieve(context.Background(), "pi_none"))
		for _, do := range []emulator.Action{emulator.LoseReply, emulator.RateLimited, emulator.Error500} {
			w.faults(emulator.Fault{Operation: emulator.OperationRetrieve, Do: do},
				emulator.Fault{Operation: emulator.OperationSearch, Do: do})
			note(c.Retrieve(context.Background(), "pi_none"))
			found, err := c.Find(context.Background(), "pay_7")
			results = append(results, len(found), retrytype.OutcomeOf(err), retrytype.CodeOf(err))
		}
		for _, made := range w.charges() {
			note(c.Retrieve(context.Background(), made.Intent))
		}
		return results
	}

	assertParity(t, run)
}

func TestParity_Backup(t *testing.T) {
	t.Parallel()
	backup := strings.Repeat("0123456789", 120) // needs three metadata values

	assertParity(t, func(pick func(*world) *stripe.Client) []any {
		c, r := pick(newWorld(t)), request("k")
		r.Backup = backup
		charge, chargeErr := c.Charge(t.Context(), r)

		refunding := refundRequest(charge.ID, "r")
		refunding.Backup = backup
		refund, refundErr := c.Refund(t.Context(), refunding)

		if charge.Backup != backup || refund.Backup != backup {
			t.Errorf("got %+v (%v) and %+v (%v), want both with the backup", charge, chargeErr, refund, refundErr)
		}
		return []any{charge, refund}
	})
}

// assertParity runs the same calls in process and over HTTP, and compares the results.
func assertParity(t *testing.T, run func(pick func(*world) *stripe.Client) []any) {
	t.Helper()
	inProcess := run(func(w *world) *stripe.Client { return w.core.Client() })
	overHTTP := run(func(w *world) *stripe.Client {
		// Disable connection reuse, which would let net/http retry a failed lookup.
		return w.adapterWith(&http.Client{Transport: &http.Transport{DisableKeepAlives: true}})
	})
	if len(inProcess) != len(overHTTP) {
		t.Fatalf("got %d and %d results", len(inProcess), len(overHTTP))
	}
	for i := range inProcess {
		if got, want := inProcess[i], overHTTP[i]; !reflect.DeepEqual(got, want) {
			t.Errorf("%d: in process %+v, over HTTP %+v", i, got, want)
		}
	}
}

func TestParity_RefundsListsAndWebhooks(t *testing.T) {
	t.Parallel()
	ctx := context.Background()
	assertParity(t, func(pick func(*world) *stripe.Client) []any {
		w := newWorld(t)
		c, start := pick(w), w.clock.Now()
		var results []any
		say := func(err error, what ...any) {
			results = append(append(results, what...), retrytype.OutcomeOf(err), retrytype.CodeOf(err))
		}
		many := func(got []psp.Refund, err error) {
			for _, r := range got {
				results = append(results, r)
			}
			say(err, len(got))
		}
		charge, err := c.Charge(ctx, request("k"))
		say(err, charge)
		refund := func(key string, amount int64) {
			r := refundRequest(charge.ID, key)
			r.Amount = amount
			got, err := c.Refund(ctx, r)
			say(err, got)
			many(c.FindRefunds(ctx, r.Reference, charge.ID))
			w.clock.advance(time.Second)
		}
		for _, f := range refundFaults {
			f.Operation = emulator.OperationRefund
			w.faults(f)
			for _, amount := range []int64{100, 100, 200} {
				refund(string(f.Do)+string(f.When), amount)
			}
		}
		refund("", 1)
		refund("none", 0)
		refund("more", 4000)
		refund("rest", 3000-w.charges()[0].Refunded)
		refund("again", 1)
		foreign := refundRequest("pi_none", "foreign")
		got, err := c.Refund(ctx, foreign)
		say(err, got)
		for _, do := range []emulator.Action{"", emulator.LoseReply, emulator.RateLimited, emulator.Error500} {
			for _, call := range []func(){
				func() { many(c.FindRefunds(ctx, "ref_none", charge.ID)) },
				func() { many(c.FindRefunds(ctx, "ref_none", "pi_none")) },
				func() { many(c.FindRefunds(ctx, "", charge.ID)) },
				func() { many(c.FindRefunds(ctx, "ref_none", "")) },
				func() { got, err := c.RetrieveRefund(ctx, "re_none"); say(err, got) },
				func() { got, err := c.RetrieveRefund(ctx, ""); say(err, got) },
				func() { _, next, err := c.List(ctx, start, start.Add(time.Hour), "pi_none", 1); say(err, next) },
				func() { _, next, err := c.List(ctx, start, start.Add(time.Hour), "", -1); say(err, next) },
			} {
				if do != "" {
					w.core.ClearFaults()
					w.faults(emulator.Fault{Operation: emulator.OperationRetrieve, Do: do})
				}
				call()
			}
			w.core.ClearFaults()
		}
		after := ""
		for range 9 {
			page, next, err := c.ListRefunds(ctx, start.Add(time.Second), start.Add(40*time.Second), after, 3)
			many(page, err)
			results = append(results, next)
			if after = next; after == "" {
				break
			}
		}
		charges, next, err := c.List(ctx, start, start.Add(time.Second), "", 0)
		say(err, len(charges), charges[0], next)
		w.clock.advance(24 * time.Hour)
		for _, r := range w.core.Refunds() {
			got, err := c.RetrieveRefund(ctx, r.ID)
			say(err, got)
		}
		if _, err := w.core.RunOnce(ctx); err != nil {
			t.Fatal(err)
		}
		for i := range w.hooks.payloads {
			e, err := c.Webhook(w.hooks.payloads[i], w.hooks.headers[i], w.clock.Now())
			say(err, e)
		}
		if len(w.hooks.payloads) < 20 {
			t.Errorf("webhooks: got %d, want more: the test compares little", len(w.hooks.payloads))
		}
		return results
	})
}

var refundFaults = []emulator.Fault{
	{Do: emulator.LoseRequest}, {Do: emulator.LoseReply}, {Do: emulator.RateLimited}, {Do: emulator.Error500},
	{Do: emulator.Error500, When: emulator.AfterEffect}, {Do: emulator.Decline}, {Do: emulator.Decline, DeclineCode: "refund_disputed_payment"},
	{Do: emulator.Processing, By: time.Minute}, {Do: emulator.FailPending, By: time.Minute}, {Do: emulator.FailLater, By: time.Minute},
	{Do: emulator.Delay, By: time.Second}, {Do: emulator.Decline, DeclineCode: "balance_insufficient"},
}
