package sim

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/reconcile"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/app"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
)

// This file simulates what happens at the processor without a request from the service: 3-D Secure
// challenges, disputes and refunds made in the dashboard.

const (
	challengeCard    = "pm_card_authenticationRequired"
	challengeTimeout = 40 * time.Second
)

// drawCardholders randomly enables 3-D Secure challenges, early cancellations by buyers, and
// disputes and refunds that start at the processor.
func (p *Plan) drawCardholders(r dice) {
	if r.oneIn(4) {
		p.Behavior.Challenge, p.Config.ChallengeTimeout = 0.6, challengeTimeout
	}
	// One plan in four has early cancellations, or one in two if it has challenges.
	if n := r.IntN(4); n == 0 || n == 1 && p.Behavior.Challenge > 0 {
		p.Behavior.CancelEarly = 0.6
	}
	if r.oneIn(4) {
		p.Behavior.Adjust = 0.7
	}
}

// whileUnresolved reacts to a 202 response, which means that the payment for order i is not final
// yet. Depending on i's settings, the buyer starts the 3-D Secure challenge in the response,
// cancels the payment, or does nothing.
func (b *Buyer) whileUnresolved(i *Intent, r Reply) {
	w := b.w
	body, ok := r.payment()
	if !ok || !i.Challenged && !i.CancelsEarly {
		return
	}

	if body.Secret != "" && body.Secret != i.secret {
		i.secret = body.Secret
		w.outsiders++
		w.Go(w.processor, 0, func() {
			w.playChallenge(body.Secret)
			w.outsiders--
		})
	}
	if i.CancelsEarly {
		if body.Secret != "" {
			w.sleep(w.upTo(time.Second)) // races with the cardholder
		}
		cancel := Message{Label: i.Name + " cancel", Path: "/payments/" + body.ID + "/cancel", Token: b.Name}
		if r, ok := b.send(cancel); ok && r.Status == http.StatusAccepted {
			w.counts.EarlyCancels++
			i.CancelsEarly = false
		}
	}
}

// playChallenge simulates a cardholder who passes or fails a 3-D Secure challenge, possibly after
// it has timed out, and may then try another card.
func (w *World) playChallenge(secret string) {
	w.counts.Challenges++
	delay := func() time.Duration {
		return w.upTo(oneOf(w.rand, time.Second, 10*time.Second, 2*challengeTimeout))
	}

	w.sleep(delay())
	w.drawPSPFaults(emulator.OperationCharge)
	_ = w.core.CompleteChallenge(background, secret, w.rand.oneIn(2)) // fails if it was canceled
	w.auditCharges()
	w.pumpWebhooks()

	if w.rand.oneIn(2) {
		w.sleep(delay())
		id, _, _ := strings.Cut(secret, "_secret_")
		// Try another card. The processor rejects that if the payment has succeeded or was
		// canceled.
		_, _ = w.core.Do(background, emulator.Request{
			Method: http.MethodPost,
			Path:   "/v1/payment_intents/" + id + "/confirm",
			Form:   url.Values{"payment_method": {"pm_1"}},
		})
		w.auditCharges()
		w.pumpWebhooks()
	}
}

// auditCharges passes the payment processor's new charges to the auditor. With probability
// Behavior.Adjust, it starts a task that disputes or refunds each of them.
func (w *World) auditCharges() {
	// Scan the whole list, not only its end. It is ordered by when each payment was created, so a
	// charge that waited for a 3-D Secure challenge can appear in the middle.
	for _, charge := range w.core.Charges() {
		if slices.Contains(w.audit.transfer(charge.Reference).executions, charge.ID) {
			continue
		}
		w.audit.charged(charge)

		if w.adjust > 0 && w.rand.happens(w.adjust) {
			w.adjusted = true
			w.outsiders++
			w.Go(w.processor, 0, func() {
				w.adjustCharge(charge)
				w.outsiders--
			})
		}
	}
}

// adjustCharge randomly refunds parts of a charge in the payment processor's dashboard, disputes
// it, or does both or neither. It ignores errors from actions that the charge's state does not
// allow.
func (w *World) adjustCharge(charge emulator.ChargeRecord) {
	step := func(op emulator.Operation, do func()) {
		w.sleep(w.upTo(10 * time.Second))
		w.drawPSPFaults(op)
		do()
		w.pumpWebhooks()
	}

	for range w.rand.IntN(3) {
		step(emulator.OperationRefund, func() {
			_, _ = w.core.DashboardRefund(background, charge.Intent, 1+w.rand.Int64N(charge.Amount/2))
		})
	}
	if w.rand.oneIn(3) {
		return
	}

	id, amount := "", 1+w.rand.Int64N(charge.Amount)
	step(emulator.OperationCharge, func() { id, _ = w.core.OpenDispute(background, charge.Intent, amount) })
	for range w.rand.IntN(4) { // partial returns, which are often equal, and second withdrawals
		step(emulator.OperationCharge, func() {
			_ = w.core.MoveDisputedFunds(background, id, amount/oneOf[int64](w.rand, 3, 3, 2, -3))
		})
	}
	step(emulator.OperationCharge, func() { _ = w.core.CloseDispute(background, id, w.rand.oneIn(2)) })
}

// cardholdersActive reports whether a 3-D Secure challenge, a dispute or a refund from the
// processor's dashboard is in progress, or a webhook that may report such a dispute or refund is
// still to be delivered.
func (w *World) cardholdersActive() bool {
	if w.outsiders > 0 {
		return true
	}
	if !w.adjusted || w.options.NoWebhooks {
		return false
	}
	_, pending := w.core.NextWebhook()
	return pending || w.pumping
}

// reconcile schedules a reconciliation of the ledger with the payment processor's records, in a new
// process after the given delay. *done becomes true when the reconciliation has finished or was
// skipped.
func (w *World) reconcile(after time.Duration) (done *bool) {
	done = new(bool)
	w.After(after, func() {
		// The reconciler runs in the Region of a live API node. Without one, it is skipped.
		at := slices.IndexFunc(w.nodes, func(n *Node) bool { return n.Role == "api" && !n.p.dead })
		if at < 0 {
			*done = true
			return
		}

		p := w.NewProcess("reconciler")
		p.region = w.nodes[at].region
		in := w.incarnate(p)
		in.Lister = faultyLister{in.link, w.stripe}
		system, err := app.New(*in.Deps, app.Config{Config: w.options.Config, API: in.API})
		must(err)

		w.Go(p, 0, func() {
			from, to := Epoch.Add(-time.Hour), p.clockNow().Add(time.Hour)
			// Injected faults may make it fail. checkBalances reports any difference that remains.
			report, _ := system.Repair.Reconcile(background, "reconciler", from, to, reconcile.Config{Settle: true})
			w.counts.Reconciled += report.Adjustments.Booked
			*done = true
		})
	})
	return done
}

// checkBalances checks that each merchant's ledger balance matches the payment processor's records.
// If a webhook or a commit was lost, it first runs one reconciliation, which must fix any
// difference.
func (w *World) checkBalances() {
	undelivered := func(e emulator.WebhookRecord) bool { return e.Delivered == 0 }
	if w.adjusted && (w.homeFailed || slices.ContainsFunc(w.core.Webhooks(), undelivered)) {
		// A network partition can continue after random faults have stopped, so the reconciliation
		// waits for its end.
		partition := w.options.Partition
		done := w.reconcile(max(0, partition.From+partition.For-w.now))
		for limit := w.now + 10*time.Minute; !*done && w.now < limit; {
			w.Run(w.now + time.Second)
		}
	}

	want := map[string]int64{}
	for _, charge := range w.core.Charges() {
		if i := w.audit.byOrder[w.audit.transfer(charge.Reference).order]; i != nil {
			want[i.Merchant] += charge.Amount - charge.Refunded - charge.Disputed
		}
	}
	for _, merchant := range []string{"m1", "m2"} {
		got, err := payments.NewReader(w.home).Balance(background, payments.MerchantAccount(merchant), "USD")
		if err != nil || got != want[merchant] {
			w.audit.violate(ViolationLostEffect, "merchant %s has balance %d in the ledger but %d at the payment processor",
				merchant, got, want[merchant])
		}
	}
}

// faultyLister injects faults into the calls that list the payment processor's charges, refunds and
// disputes. They get the same faults as other calls to the processor.
type faultyLister struct {
	*link
	in payments.Lister
}

type listFunc[T any] = func(context.Context, time.Time, time.Time, string, int) ([]T, string, error)

// callList fetches one page from list, one of the processor's list methods, with fault injection.
// It always uses the default page size.
func callList[T any](s faultyLister, ctx context.Context, list listFunc[T], from, to time.Time, after string) ([]T, string, error) {
	var next string
	page, err := callPSP(s.link, ctx, "psp list", "", func() (page []T, err error) {
		page, next, err = list(background, from, to, after, 0)
		return page, err
	})
	return page, next, err
}

func (s faultyLister) List(ctx context.Context, from, to time.Time, after string, _ int) ([]psp.Charge, string, error) {
	return callList(s, ctx, s.in.List, from, to, after)
}

func (s faultyLister) ListRefunds(ctx context.Context, from, to time.Time, after string, _ int) ([]psp.Refund, string, error) {
	return callList(s, ctx, s.in.ListRefunds, from, to, after)
}

func (s faultyLister) ListDisputes(ctx context.Context, from, to time.Time, after string, _ int) ([]psp.Dispute, string, error) {
	return callList(s, ctx, s.in.ListDisputes, from, to, after)
}
