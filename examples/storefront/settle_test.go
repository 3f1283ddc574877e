package main

import (
	"context"
	"database/sql"
	"errors"
	"testing"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/examples/storefront/fakestripe"
	"github.com/retryproof/retryproof/retrytype"
)

func TestReconcile_ExpiresNoOrderThatMayBePaid(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	paid, canceled, untouched := f.placeOrder(), f.placeOrder(), f.placeOrder()
	intent := f.pay(f.link(paid), fakestripe.Card)
	f.link(canceled)

	f.network.down = true
	f.send(f.stripe.Webhook(intent), retrytype.CodeUnavailable)
	f.Advance(time.Hour)
	f.wantState(paid, "open")
	f.wantState(untouched, "expired")
	f.send(cancelRequest(canceled), success)
	f.wantState(canceled, "canceled")

	f.network.down = false
	f.wantEnd(paid, "paid", books{charges: 1})
}

func TestReconcile_KeepsAnOrderThatIsPaidWhileItRuns(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order := f.placeOrder()
	link := f.link(order)

	f.network.beforeReply = func() {
		f.pay(link, fakestripe.Card)
		f.shop.now = func() time.Time { return f.Now().Add(time.Hour) }
	}
	must(t, f.shop.settleOrExpire(t.Context(), order))
	f.wantEnd(order, "paid", books{charges: 1})
}

func TestReconcile_NewOrdersDoNotStarveOlderOnes(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	paid, unpaid := f.placeOrder(), f.placeOrder()
	link := f.link(paid)
	must(t, f.shop.reconcile(t.Context(), struct{}{}))
	f.pay(link, fakestripe.Card) // its webhook is lost

	f.shop.now = func() time.Time { return f.Now().Add(time.Hour) }
	for range 1000 {
		f.placeOrder()
	}
	must(t, f.shop.reconcile(t.Context(), struct{}{}))
	f.wantState(paid, "paid")
	f.wantState(unpaid, "expired")
}

// payInCash is how another route of a shop pays an order.
func payInCash(ctx context.Context, s *shop, orderID string) error {
	// The buyer may have paid by card, and that webhook may be late.
	if err := s.settle(ctx, orderID); err != nil {
		return unavailable(err)
	}
	return s.withOrder(ctx, orderID, func(ctx context.Context, tx *sql.Tx, o order) error {
		if err := o.checkOpen(); err != nil {
			return err
		}
		return markPaid(ctx, tx, o, "cash")
	})
}

func TestOrder_PaidInCashNeitherExpiresNorKeepsACharge(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order := f.placeOrder()
	link := f.link(order)
	must(t, payInCash(t.Context(), f.shop, order))

	f.pay(link, fakestripe.Card)
	f.wantEnd(order, "paid", books{charges: 1, refunds: 1})
}

func TestOrder_PaidByCardRejectsCashBeforeTheWebhook(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order := f.placeOrder()
	f.pay(f.link(order), fakestripe.Card)

	if err := payInCash(t.Context(), f.shop, order); !errors.Is(err, errClosed) {
		t.Errorf("got %v, want errClosed", err)
	}
}

func TestSettle_IgnoresAnOutdatedStatus(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order := f.placeOrder()
	link := f.link(order)

	var intent string
	f.network.beforeReply = func() {
		intent = f.pay(link, fakestripe.BankDebit)
		f.webhook(intent)
	}
	must(t, f.shop.settle(t.Context(), order)) // has read "waiting"
	f.wantState(order, "processing")

	must(t, f.stripe.Finish(intent, true))
	f.network.beforeReply = func() {
		f.stripe.Refund(intent)
		f.webhook(intent)
	}
	must(t, f.shop.settle(t.Context(), order)) // has read "succeeded"
	f.wantState(order, "open")
}

// payCanceledOrder returns an order that was canceled, and the PaymentIntent that has paid it since.
func (f *fixture) payCanceledOrder(method string) (order, intent string) {
	order = f.placeOrder()
	link := f.link(order)
	f.send(cancelRequest(order), success)
	return order, f.pay(link, method)
}

func TestRefund_ThatFailsIsLeftToAnOperator(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order, intent := f.payCanceledOrder(fakestripe.Card)
	f.stripe.Dispute(intent)
	f.Advance(10 * time.Minute)

	f.webhook(intent) // the payment arrives under a second ID
	f.wantEnd(order, "canceled", books{charges: 1, refunds: 1, forOperator: 1})
}

func TestRefund_EndsIfSupportWasFaster(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order, intent := f.payCanceledOrder(fakestripe.Card)
	f.webhook(intent)

	f.stripe.Refund(intent)
	f.wantEnd(order, "canceled", books{charges: 1, refunds: 1})
}

func TestRefund_ReturnsEachPaymentOfAnOrder(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	order := f.placeOrder()
	first, second := f.link(order), f.laterLink(order)
	f.send(cancelRequest(order), success)

	f.pay(first, fakestripe.Card)
	f.pay(second, fakestripe.Card)
	f.wantEnd(order, "canceled", books{charges: 2, refunds: 2})
}

func TestRefund_OfSupportIsNotTakenForOurs(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	_, intent := f.payCanceledOrder(fakestripe.Card)
	f.stripe.RefundPart(intent, 100)

	if _, err := f.shop.findRefund(t.Context(), "key", refundRequest{IntentID: intent}); !errors.Is(err, retryproof.ErrNotAtProvider) {
		t.Errorf("got %v, want ErrNotAtProvider, because the rest is still owed", err)
	}
}

func TestRefund_OutlastsAStored500AndASlowBank(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("it runs the scheduled job hundreds of times; set -short=false")
	}

	f := newFixture(t)
	for _, fault := range []fakestripe.Fault{fakestripe.WithoutEffect, fakestripe.AfterEffect} {
		_, intent := f.payCanceledOrder(fakestripe.Card)
		f.webhook(intent)
		f.stripe.RefundPart(intent, 100)
		f.stripe.FailNext(fault)
		f.Drain()
	}
	order, debit := f.payCanceledOrder(fakestripe.BankDebit)
	must(t, f.stripe.Finish(debit, true))

	f.Advance(26 * time.Hour)
	f.wantEnd(order, "canceled", books{charges: 3, refunds: 3})
}
