package stripe_test

import (
	"context"
	"testing"
	"time"

	stripesdk "github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
)

// keyRetention is Stripe's documented minimum retention for idempotency keys.
const keyRetention = 24 * time.Hour

func wasReplayed(r *stripesdk.APIResponse) bool {
	return r != nil && r.Header.Get("Idempotent-Replayed") == "true"
}

// Uses unmodified stripe-go.
func TestKeyExpiry_ChargeRequiresLookup(t *testing.T) {
	t.Parallel()
	w, ctx := newWorld(t), context.Background()
	sdk, start := w.sdk(0), w.clock.Now()
	w.faults(emulator.Fault{Operation: emulator.OperationCharge, Do: emulator.LoseReply})
	if got, err := sdk.V1PaymentIntents.Create(ctx, create("pay_7:charge", nil)); err == nil {
		t.Fatalf("the reply was not lost: %+v", got)
	}

	w.clock.advance(keyRetention - time.Second)
	w.restart()
	again, err := sdk.V1PaymentIntents.Create(ctx, create("pay_7:charge", nil))
	if err != nil || !wasReplayed(again.LastResponse) || len(w.charges()) != 1 || again.ID != w.charges()[0].Intent {
		t.Fatalf("inside the window: got %+v %v and %d charges, want the first one replayed", again, err, len(w.charges()))
	}

	w.clock.advance(time.Second)
	w.restart()
	found, err := w.adapter().Find(ctx, "pay_7")
	if err != nil || len(found) != 1 || found[0].ID != again.ID || found[0].State != psp.Succeeded || found[0].Amount != 3000 {
		t.Errorf("searched after the window: got %+v %v, want the one charge", found, err)
	}

	search := &stripesdk.PaymentIntentSearchParams{}
	search.Query = "metadata['payment_id']:'pay_7'"
	var searched []string
	for i, err := range sdk.V1PaymentIntents.Search(ctx, search).All(ctx) {
		if err != nil {
			t.Fatal(err)
		}
		searched = append(searched, i.ID)
	}

	listed, _, err := w.adapter().List(ctx, start, start.Add(time.Minute), "", 0)
	if err != nil || len(searched) != 1 || searched[0] != again.ID || len(listed) != 1 || listed[0].ID != again.ID {
		t.Errorf("by Stripe's client: %v, listed: %v %v; want the one charge", searched, listed, err)
	}
	if got := len(w.charges()); got != 1 {
		t.Errorf("charges: got %d, want 1: lookups have no side effects", got)
	}

	// This is why the lookup is needed: a retry now creates a second charge.
	second, err := sdk.V1PaymentIntents.Create(ctx, create("pay_7:charge", nil))
	if err != nil || wasReplayed(second.LastResponse) || second.ID == again.ID || len(w.charges()) != 2 {
		t.Errorf("retry after the window: got %+v %v and %d charges, want a second charge", second, err, len(w.charges()))
	}
}

func TestKeyExpiry_RefundRequiresLookup(t *testing.T) {
	t.Parallel()
	w, ctx := newWorld(t), context.Background()
	sdk := w.sdk(0)
	charge := paid(t, w.adapter())
	repeat := func() (*stripesdk.Refund, error) {
		p := &stripesdk.RefundCreateParams{
			PaymentIntent: stripesdk.String(charge.ID), Amount: stripesdk.Int64(1000),
			Metadata: map[string]string{"refund_id": "ref_1", "payment_id": "pay_7"},
		}
		p.SetIdempotencyKey("pay_7:cancel:refund")
		return sdk.V1Refunds.Create(ctx, p)
	}

	w.faults(emulator.Fault{Operation: emulator.OperationRefund, Do: emulator.LoseReply})
	if got, err := repeat(); err == nil {
		t.Fatalf("the reply was not lost: %+v", got)
	}

	w.clock.advance(keyRetention - time.Second)
	w.restart()
	again, err := repeat()
	if err != nil || !wasReplayed(again.LastResponse) || len(w.core.Refunds()) != 1 || again.ID != w.core.Refunds()[0].ID {
		t.Fatalf("inside the window: got %+v %v, want the first one replayed", again, err)
	}

	w.clock.advance(time.Second)
	w.restart()
	found, err := w.adapter().FindRefunds(ctx, "ref_1", charge.ID)
	if err != nil || len(found) != 1 || found[0].ID != again.ID || found[0].State != psp.Succeeded || found[0].Amount != 1000 {
		t.Errorf("looked up after the window: got %+v %v, want the one refund", found, err)
	}
	if other, err := w.adapter().FindRefunds(ctx, "ref_2", charge.ID); err != nil || len(other) != 0 {
		t.Errorf("another refund of ours: got %+v %v, want none", other, err)
	}
	if got := w.charges()[0].Refunded; got != 1000 {
		t.Errorf("refunded: got %d, want 1000: lookups have no side effects", got)
	}

	// This is why the lookup is needed: a retry now creates a second refund.
	second, err := repeat()
	if err != nil || wasReplayed(second.LastResponse) || second.ID == again.ID || w.charges()[0].Refunded != 2000 {
		t.Errorf("retry after the window: got %+v %v and %d refunded, want a second refund", second,
			err, w.charges()[0].Refunded)
	}
}

// After the key expires, a retry can be rejected precisely because the first attempt succeeded.
func TestKeyExpiry_RejectionCanFollowSuccessfulRefund(t *testing.T) {
	t.Parallel()
	w, ctx := newWorld(t), context.Background()
	c := w.adapter()
	charge := paid(t, c)
	all := refundRequest(charge.ID, "r")
	all.Amount = 3000
	w.faults(emulator.Fault{Operation: emulator.OperationRefund, Do: emulator.LoseReply})
	if _, err := c.Refund(ctx, all); err == nil {
		t.Fatal("the reply was not lost")
	}

	w.clock.advance(keyRetention)
	if got, err := c.Refund(ctx, all); err == nil {
		t.Fatalf("got %+v, want an error: nothing is left", got)
	}

	found, err := c.FindRefunds(ctx, all.Reference, charge.ID)
	if err != nil || len(found) != 1 || found[0].State != psp.Succeeded || found[0].Amount != 3000 {
		t.Errorf("got %+v %v, want the refund that was made", found, err)
	}
}

func TestFindRefunds_Paginates(t *testing.T) {
	t.Parallel()
	w, ctx := newWorld(t), context.Background()
	c := w.adapter()
	charge := paid(t, c)
	for i := range psp.MaxPage + 2 {
		r := refundRequest(charge.ID, "k"+string(rune('A'+i/26))+string(rune('a'+i%26)))
		r.Amount = 1
		if i == 0 {
			r.Reference = "ref_first"
		}
		if _, err := c.Refund(ctx, r); err != nil {
			t.Fatal(err)
		}
	}

	if got, err := c.FindRefunds(ctx, "ref_first", charge.ID); err != nil || len(got) != 1 {
		t.Errorf("got %v %v, want the first refund", got, err)
	}
}
