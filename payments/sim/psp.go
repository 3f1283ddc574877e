package sim

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/retrytype"
)

// faultyPSP injects faults between a process and the payment processor. A request that was sent
// arrives even if its sender crashes.
type faultyPSP struct {
	*link
	payments.PSP
}

// pspTimeout is the longest that a caller waits for a response from the payment processor or from
// another Region. An earlier context deadline ends the wait sooner.
const pspTimeout = 30 * time.Second

// callPSP sends one request to the payment processor, with fault injection, and waits for the
// response. do is the processor's work. It runs in the processor's own process, so it takes effect
// even if the caller crashes or stops waiting. It runs twice if the network duplicates the request.
func callPSP[T any](x *link, ctx context.Context, op, subject string, do func() (T, error)) (T, error) {
	w, p := x.w, x.p
	c := x.enter("psp", op, subject)
	var response T
	var err error
	var reply future
	latency := w.latency("psp") + c.slow
	if c.reject {
		err := c.rejected()
		_ = w.wait(waitable(ctx), latency)
		return response, err
	}

	deliver := func(after time.Duration, duplicated bool) {
		w.Go(w.processor, after, func() {
			got, gotErr := do()
			w.record(ProcessorName, op, outcomeOf(gotErr), subject)
			if duplicated || c.lose || w.partitioned() || w.loseReply(op) {
				w.counts.LostReplies++
				w.record(ProcessorName, op, OutcomeResponseLost, subject)
				return
			}
			w.After(w.options.Latency["psp"], func() { response, err = got, gotErr; reply.resolve() })
		})
	}
	deliver(latency, false)
	if w.duplicated() {
		deliver(latency+w.extent(3*time.Second), true)
	}
	if c.crashAfter {
		w.crash(p, op, subject)
	}

	responded := reply.await(ctx, p, pspTimeout)
	if c.pause > 0 {
		w.pause(p, c.pause)
		p.resumeAfterPause()
	}
	if !responded {
		return *new(T), c.unknown(OutcomeTimedOut)
	}
	return response, err
}

// Charge sends a charge request to the processor with fault injection, and reports the call and any
// new charge to the auditor. It is also where the backup for Options.Restore is taken.
func (s faultyPSP) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	w := s.w
	w.backUpIfDue()

	// An unconfirmed request only uses up the idempotency key, to cancel a payment. The auditor does
	// not count it as a call, because it cannot charge the card and may precede the request that does.
	if !r.Unconfirmed {
		w.audit.called(s.p, OpPSPCharge, w.audit.transfer(r.Reference))
	}
	return callPSP(s.link, ctx, OpPSPCharge, r.Reference, func() (psp.Charge, error) {
		w.drawPSPFaults(emulator.OperationCharge)
		c, err := s.PSP.Charge(background, r)

		// The processor can charge the card and still return an error.
		if err != nil || !c.Replayed {
			w.auditCharges()
		}
		if retrytype.CodeOf(err) == retrytype.CodeUnknown {
			w.audit.transfer(r.Reference).storedError = true
		}
		if err == nil && c.State == psp.Declined && !c.Replayed {
			w.counts.Declines++
		}
		w.pumpWebhooks()
		return c, err
	})
}

func (s faultyPSP) Retrieve(ctx context.Context, id string) (psp.Charge, error) {
	return callPSP(s.link, ctx, "psp retrieve", id, func() (psp.Charge, error) { return s.PSP.Retrieve(background, id) })
}

func (s faultyPSP) Cancel(ctx context.Context, id string, reason psp.CancelReason) (psp.Charge, error) {
	return callPSP(s.link, ctx, "psp cancel", id, func() (psp.Charge, error) {
		defer s.w.pumpWebhooks()
		return s.PSP.Cancel(background, id, reason)
	})
}

func (s faultyPSP) Find(ctx context.Context, reference string) ([]psp.Charge, error) {
	return callPSP(s.link, ctx, "psp find", reference, func() ([]psp.Charge, error) { return s.PSP.Find(background, reference) })
}

// Refund sends a refund request to the processor with fault injection, and reports the call and any
// new refund to the auditor.
func (s faultyPSP) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	w := s.w
	w.audit.called(s.p, OpPSPRefund, w.audit.refund(r.Reference, r.Payment))
	return callPSP(s.link, ctx, OpPSPRefund, r.Reference, func() (psp.Refund, error) {
		action := w.drawPSPFaults(emulator.OperationRefund)
		got, err := s.PSP.Refund(background, r)
		w.audit.checkRefunds(action)
		// The processor stores these errors, and replays them to every retry with the same key.
		if code := retrytype.CodeOf(err); code == retrytype.CodeUnknown || code == retrytype.CodePermanent || code == retrytype.CodeInvalid {
			w.audit.refund(r.Reference, r.Payment).storedError = true
		}
		w.pumpWebhooks()
		return got, err
	})
}

func (s faultyPSP) RetrieveRefund(ctx context.Context, id string) (psp.Refund, error) {
	return callPSP(s.link, ctx, "psp retrieve", id, func() (psp.Refund, error) {
		return s.PSP.RetrieveRefund(background, id)
	})
}

func (s faultyPSP) FindRefunds(ctx context.Context, reference, chargeID string) ([]psp.Refund, error) {
	return callPSP(s.link, ctx, OpPSPFindRefunds, reference, func() ([]psp.Refund, error) {
		return s.PSP.FindRefunds(background, reference, chargeID)
	})
}

// loseReply reports whether to drop the payment processor's response to op, as requested with
// [World.LoseReplies], and counts the drop.
func (w *World) loseReply(op string) bool {
	if w.losing[op] > 0 {
		w.losing[op]--
		return true
	}
	return false
}

// deliverer sends the payment processor's webhooks to the payment service through the simulated
// faulty network.
type deliverer struct{ w *World }

// Deliver implements emulator.Deliverer: it posts a webhook to an API node and returns an error
// unless the response is 2xx.
func (d deliverer) Deliver(_ context.Context, payload []byte, signature string) error {
	w := d.w
	m := Message{
		Label:  webhookLabel,
		Path:   "/webhooks/psp",
		Body:   payload,
		Header: http.Header{emulator.SignatureHeader: {signature}},
	}
	if w.partitioned() && !w.options.Partition.DeliverWebhooks {
		return errConnection
	}
	if r, ok := w.exchange(w.processor, m, 10*time.Second); ok && r.Status/100 == 2 {
		return nil
	}
	return errors.New("sim: the API did not acknowledge the webhook with a 2xx response")
}

// pumpWebhooks starts a task that delivers webhooks until none is pending.
func (w *World) pumpWebhooks() {
	if w.pumping || w.options.NoWebhooks {
		return
	}
	w.pumping = true
	w.Go(w.processor, 0, func() {
		defer func() { w.pumping = false }()
		for {
			next, ok := w.core.NextWebhook()
			if !ok {
				return
			}
			if wait := next.Sub(w.processor.clockNow()); wait > 0 {
				w.sleep(wait)
			}
			_, _ = w.core.RunOnce(background) // failed deliveries are rescheduled
		}
	})
}

// drawPSPFaults randomly chooses the faults that the payment processor injects into its next charge
// or refund, and into the webhook that reports it. For a refund, it returns the fault that keeps the
// refund pending or has the bank reverse it, or "" if there is none.
func (w *World) drawPSPFaults(op emulator.Operation) (action emulator.Action) {
	if !w.faulty {
		return ""
	}
	w.core.ClearFaults()
	inject := func(f emulator.Fault) {
		f.Operation = op
		must(w.core.AddFaults(f))
	}

	if w.chance(w.chaos.Decline) {
		inject(emulator.Fault{Do: emulator.Decline})
	}
	if w.chance(w.chaos.Error500) {
		inject(emulator.Fault{Do: emulator.Error500, When: pick(w, emulator.AfterEffect, emulator.BeforeEffect)})
	}
	if op == emulator.OperationRefund && w.chance(w.chaos.Error500) {
		action = pick(w, emulator.Processing, emulator.FailPending, emulator.FailLater)
		inject(emulator.Fault{Do: action, By: time.Second + w.extent(40*time.Second)})
	}
	if w.chance(w.chaos.WebhookFault) {
		inject(pick(w,
			emulator.Fault{Do: emulator.WebhookLate, By: time.Second + w.extent(20*time.Second)},
			emulator.Fault{Do: emulator.WebhookTwice, By: w.extent(5 * time.Second)},
			emulator.Fault{Do: emulator.WebhookNever}))
	}
	return action
}
