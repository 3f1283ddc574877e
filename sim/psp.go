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
	x  *link
	in payments.PSP
}

// pspTimeout is the longest that a caller waits for a response from the payment processor or from
// another Region. An earlier context deadline ends the wait sooner.
const pspTimeout = 30 * time.Second

// callPSP sends one request to the payment processor, with fault injection, and waits for the
// response. do is the processor's work.
func callPSP[T any](s faultyPSP, ctx context.Context, op, subject string, do func() (T, error)) (T, error) {
	w, p := s.x.w, s.x.p
	f := s.x.enter("psp", op, subject)
	var response T
	var err error
	reply := &future{w: w}
	latency := w.latency("psp") + f.slow
	if f.reject {
		err := s.x.reject(op, subject)
		_ = w.wait(waitable(ctx), latency)
		return response, err
	}

	deliver := func(after time.Duration, duplicated bool) {
		w.Go(w.processor, after, func() {
			got, gotErr := do()
			w.record(ProcessorName, op, outcomeOf(gotErr), subject)
			if duplicated || f.lose || w.partitioned() || w.loseReply(op) {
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
	if f.crashAfter {
		w.crash(p, op, subject)
	}

	responded := reply.await(ctx, p, pspTimeout)
	if f.pause > 0 {
		s.x.pause(f.pause)
		p.resumeAfterPause()
	}
	if !responded {
		w.record(p.Name, op, OutcomeTimedOut, subject)
		return *new(T), noResponseError(op)
	}
	return response, err
}

func (s faultyPSP) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	w := s.x.w
	w.backUpIfDue()
	return callPSP(s, ctx, OpPSPCharge, r.Reference, func() (psp.Charge, error) {
		w.drawChargeFaults()
		c, err := s.in.Charge(background, r)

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
	return callPSP(s, ctx, "psp retrieve", id, func() (psp.Charge, error) { return s.in.Retrieve(background, id) })
}

func (s faultyPSP) Cancel(ctx context.Context, id string, reason psp.CancelReason) (psp.Charge, error) {
	return callPSP(s, ctx, "psp cancel", id, func() (psp.Charge, error) {
		defer s.x.w.pumpWebhooks()
		return s.in.Cancel(background, id, reason)
	})
}

func (s faultyPSP) Find(ctx context.Context, reference string) ([]psp.Charge, error) {
	return callPSP(s, ctx, "psp find", reference, func() ([]psp.Charge, error) { return s.in.Find(background, reference) })
}

func (s faultyPSP) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	w := s.x.w
	return callPSP(s, ctx, OpPSPRefund, r.Reference, func() (psp.Refund, error) {
		action := w.drawRefundFaults()
		got, err := s.in.Refund(background, r)
		w.audit.checkRefunds(action)
		if code := retrytype.CodeOf(err); code == retrytype.CodeUnknown || code == retrytype.CodePermanent || code == retrytype.CodeInvalid {
			w.audit.refund(r.Reference, r.Payment).storedError = true
		}
		w.pumpWebhooks()
		return got, err
	})
}

func (s faultyPSP) FindRefunds(ctx context.Context, reference, chargeID string) ([]psp.Refund, error) {
	return callPSP(s, ctx, OpPSPFindRefunds, reference, func() ([]psp.Refund, error) {
		return s.in.FindRefunds(background, reference, chargeID)
	})
}

func (s faultyPSP) Webhook(payload []byte, header http.Header, now time.Time) (psp.WebhookEvent, error) {
	return s.in.Webhook(payload, header, now)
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
	if r, ok := w.Exchange(w.processor, m, 10*time.Second); ok && r.Status/100 == 2 {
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

// drawChargeFaults randomly chooses the faults that the payment processor injects into the next
// charge and its webhook.
func (w *World) drawChargeFaults() {
	if !w.faulty {
		return
	}
	w.setPSPFaults(append(w.drawFailure(emulator.OperationCharge), w.drawWebhookFault(emulator.OperationCharge)...))
}

// drawRefundFaults randomly chooses the faults that the payment processor injects into the next
// refund. It returns the fault that keeps the refund pending or has the bank reverse it, or "" if
// there is none.
func (w *World) drawRefundFaults() emulator.Action {
	if !w.faulty {
		return ""
	}
	faults := w.drawFailure(emulator.OperationRefund)
	var action emulator.Action
	if w.chance(w.chaos.Error500) {
		actions := []emulator.Action{emulator.Processing, emulator.FailPending, emulator.FailLater}
		action = actions[w.pick(len(actions))]
		delay := time.Second + w.extent(40*time.Second)
		faults = append(faults, emulator.Fault{Operation: emulator.OperationRefund, Do: action, By: delay})
	}
	w.setPSPFaults(append(faults, w.drawWebhookFault(emulator.OperationRefund)...))
	return action
}

func (w *World) setPSPFaults(faults []emulator.Fault) {
	w.core.ClearFaults()
	must(w.core.AddFaults(faults...))
}

func (w *World) drawFailure(op emulator.Operation) (faults []emulator.Fault) {
	if w.chance(w.chaos.Decline) {
		faults = append(faults, emulator.Fault{Operation: op, Do: emulator.Decline})
	}
	if w.chance(w.chaos.Error500) {
		when := emulator.BeforeEffect
		if w.pick(2) == 0 {
			when = emulator.AfterEffect
		}
		faults = append(faults, emulator.Fault{Operation: op, Do: emulator.Error500, When: when})
	}
	return faults
}

func (w *World) drawWebhookFault(op emulator.Operation) []emulator.Fault {
	if !w.chance(w.chaos.WebhookFault) {
		return nil
	}
	odd := []emulator.Fault{
		{Operation: op, Do: emulator.WebhookLate, By: time.Second + w.extent(20*time.Second)},
		{Operation: op, Do: emulator.WebhookTwice, By: w.extent(5 * time.Second)},
		{Operation: op, Do: emulator.WebhookNever},
	}
	return odd[w.pick(len(odd)):][:1]
}
