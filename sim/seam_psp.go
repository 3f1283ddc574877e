package sim

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
)

// pspSeam injects faults between a process and the payment processor. A request that was sent
// arrives even if its sender crashes.
type pspSeam struct {
	x  *seam
	in payments.PSP
}

// pspPatience is how long a caller without a deadline waits for the processor.
const pspPatience = 30 * time.Second

// callPSP sends one request to the processor and waits for the response.
func callPSP[T any](s pspSeam, ctx context.Context, op, about string, do func() (T, error)) (T, error) {
	w, p := s.x.w, s.x.p
	f := s.x.enter("psp", op, about)
	var answer T
	var err error
	reply := &future{w: w}
	latency := w.latency("psp") + f.slow
	if f.refuse {
		w.counts.Refusals++
		w.note(p.Name, op, OutcomeRejected, about)
		_ = w.wait(waitable(ctx), latency)
		return answer, refused(op)
	}

	deliver := func(after time.Duration, copied bool) {
		w.Go(w.processor, after, func() {
			got, gotErr := do()
			w.note("psp", op, how(gotErr), about)
			if copied || f.lose || w.unheard() || w.loseReply(op) {
				w.counts.LostReplies++
				w.note("psp", op, OutcomeResponseLost, about)
				return
			}
			w.After(w.options.Latency["psp"], func() { answer, err = got, gotErr; reply.resolve() })
		})
	}
	deliver(latency, false)
	if w.copied() {
		deliver(latency+w.extent(3*time.Second), true)
	}
	if f.crashAfter {
		w.crash(p, op, about)
	}

	answered := reply.await(ctx, p, pspPatience)
	if f.pause > 0 {
		s.x.pause(f.pause)
		p.resumeAfterPause()
	}
	if !answered {
		w.note(p.Name, op, OutcomeTimedOut, about)
		return *new(T), noAnswer(op)
	}
	return answer, err
}

func (s pspSeam) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	w := s.x.w
	return callPSP(s, ctx, "psp charge", r.Reference, func() (psp.Charge, error) {
		w.spoilCharge()
		c, err := s.in.Charge(background, r)

		// The processor can charge the card and still return an error.
		if err != nil || !c.Replayed {
			for _, charge := range w.core.ChargesAfter(w.audit.counted) {
				w.audit.counted++
				w.audit.charged(charge)
			}
		}
		if retryproof.CodeOf(err) == retryproof.CodeUnknown {
			w.audit.of(r.Reference).saved500 = true
		}
		if err == nil && c.State == psp.Declined && !c.Replayed {
			w.counts.Declines++
		}
		w.pumpWebhooks()
		return c, err
	})
}

func (s pspSeam) Retrieve(ctx context.Context, id string) (psp.Charge, error) {
	return callPSP(s, ctx, "psp retrieve", id, func() (psp.Charge, error) { return s.in.Retrieve(background, id) })
}

func (s pspSeam) Find(ctx context.Context, reference string) ([]psp.Charge, error) {
	return callPSP(s, ctx, "psp find", reference, func() ([]psp.Charge, error) { return s.in.Find(background, reference) })
}

func (s pspSeam) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	w := s.x.w
	return callPSP(s, ctx, "psp refund", r.Reference, func() (psp.Refund, error) {
		action := w.spoilRefund()
		got, err := s.in.Refund(background, r)
		w.audit.gaveBack(action)
		if code := retryproof.CodeOf(err); code == retryproof.CodeUnknown || code == retryproof.CodePermanent || code == retryproof.CodeInvalid {
			w.audit.ofRefund(r.Reference, r.Payment).saved500 = true
		}
		w.pumpWebhooks()
		return got, err
	})
}

func (s pspSeam) FindRefunds(ctx context.Context, reference, chargeID string) ([]psp.Refund, error) {
	return callPSP(s, ctx, "psp find refunds", reference, func() ([]psp.Refund, error) {
		return s.in.FindRefunds(background, reference, chargeID)
	})
}

func (s pspSeam) Webhook(payload []byte, header http.Header, now time.Time) (psp.WebhookEvent, error) {
	return s.in.Webhook(payload, header, now)
}

// loseReply reports whether LoseReplies applies to this response.
func (w *World) loseReply(op string) bool {
	if w.losing[op] > 0 {
		w.losing[op]--
		return true
	}
	return false
}

// deliverer sends the processor's webhooks to the API through the faulty network.
type deliverer struct{ w *World }

// Deliver implements emulator.Deliverer.
func (d deliverer) Deliver(_ context.Context, payload []byte, signature string) error {
	w := d.w
	m := Message{
		Label:  "webhook",
		Path:   "/webhooks/psp",
		Body:   payload,
		Header: http.Header{emulator.SignatureHeader: {signature}},
	}
	if w.unheard() && !w.options.Silence.WebhooksHeard {
		return errConnection
	}
	if r, ok := w.Exchange(w.processor, m, 10*time.Second); ok && r.Status/100 == 2 {
		return nil
	}
	return errors.New("sim: webhook was not acknowledged")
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

// spoilCharge draws the processor's faults for the next charge.
func (w *World) spoilCharge() {
	if !w.faulty {
		return
	}
	w.spoil(append(w.refusal(emulator.OperationCharge), w.oddWebhook(emulator.OperationCharge)...))
}

// spoilRefund draws the processor's faults for the next refund. If the refund will stay pending
// for a while or be reversed by the bank, it returns that action.
func (w *World) spoilRefund() emulator.Action {
	if !w.faulty {
		return ""
	}
	faults := w.refusal(emulator.OperationRefund)
	var action emulator.Action
	if w.chance(w.chaos.Error500) {
		actions := []emulator.Action{emulator.Processing, emulator.FailPending, emulator.FailLater}
		action = actions[w.pick(len(actions))]
		delay := time.Second + w.extent(40*time.Second)
		faults = append(faults, emulator.Fault{Operation: emulator.OperationRefund, Do: action, By: delay})
	}
	w.spoil(append(faults, w.oddWebhook(emulator.OperationRefund)...))
	return action
}

func (w *World) spoil(faults []emulator.Fault) {
	w.core.ClearFaults()
	must(w.core.AddFaults(faults...))
}

func (w *World) refusal(op emulator.Operation) (faults []emulator.Fault) {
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

func (w *World) oddWebhook(op emulator.Operation) []emulator.Fault {
	if !w.chance(w.chaos.WebhookOdd) {
		return nil
	}
	odd := []emulator.Fault{
		{Operation: op, Do: emulator.WebhookLate, By: time.Second + w.extent(20*time.Second)},
		{Operation: op, Do: emulator.WebhookTwice, By: w.extent(5 * time.Second)},
		{Operation: op, Do: emulator.WebhookNever},
	}
	return odd[w.pick(len(odd)):][:1]
}
