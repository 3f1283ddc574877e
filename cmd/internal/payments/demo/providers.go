package demo

import (
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/patterns/push"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/payments/psp/emulator"
	"github.com/retryproof/retryproof/payments/psp/stripe"
)

// Processor wraps the card processor's client. Its fault is to charge the card and lose the response.
func (in *Injector) Processor(client *stripe.Client) payments.PSP { return processor{client, in} }

type processor struct {
	*stripe.Client // not payments.PSP, which would hide the optional methods
	in             *Injector
}

// Charge charges the card, and then drops the response if the payment has a fault that calls for it.
// The fault "processor" drops one response, and the fault "unknown" drops all for unknownFor.
func (c processor) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	p := c.in.find(r.Reference)
	p.count(hopProcessor, "calls")

	charge, err := c.Client.Charge(ctx, r)
	if err == nil && p.inject(hopProcessor) {
		return psp.Charge{}, errLost
	}
	if p.silence() > 0 {
		return psp.Charge{}, errLost
	}
	return charge, err
}

func (c processor) Find(ctx context.Context, reference string) ([]psp.Charge, error) {
	if c.in.find(reference).silence() > 0 {
		return nil, errLost
	}
	return c.Client.Find(ctx, reference)
}

// unknownFor is how long the fault "unknown" withholds all evidence of a charge: responses,
// searches and its webhook. That is time enough to sign in to the console.
const unknownFor = 30 * time.Second

// silence returns how much longer the demo hides the payment's charge from the service, by withholding
// the processor's responses, search results and webhook. It is 0 unless the payment has the fault
// "unknown".
func (p *payment) silence() time.Duration {
	if !p.breaks(hopRecovery) {
		return 0
	}
	return max(0, unknownFor-time.Since(p.began))
}

// Webhook parses a webhook. If it reports the success of a payment that the demo tracks, it also
// records the delivery and the event's ID for display.
func (c processor) Webhook(payload []byte, header http.Header, now time.Time) (psp.WebhookEvent, error) {
	event, err := c.Client.Webhook(payload, header, now)
	if err != nil {
		return event, err
	}
	p := c.in.find(event.Charge.Reference)
	if p == nil || event.Charge.State != psp.Succeeded {
		return event, nil
	}

	p.count(hopWebhook, "deliveries")
	p.mu.Lock()
	defer p.mu.Unlock()
	p.webhookID = event.ID
	return event, nil
}

// A late webhook waits for the payment's event for up to maxWebhookPauses pauses.
const (
	webhookPause     = 500 * time.Millisecond
	maxWebhookPauses = 60
	webhookTimeout   = 2 * time.Minute
)

// Webhooks wraps the emulator's webhook sender. Its fault is to hold a charge's webhook until the
// payment has succeeded without it, and then deliver it twice. Held webhooks are lost when ctx ends.
func (in *Injector) Webhooks(ctx context.Context, next emulator.Deliverer, log *slog.Logger) emulator.Deliverer {
	return webhooks{next: next, in: in, lifetime: ctx, log: log}
}

type webhooks struct {
	next     emulator.Deliverer
	in       *Injector
	lifetime context.Context
	log      *slog.Logger
}

// Deliver sends the emulator's webhook. If it reports the success of a payment whose fault needs a
// late webhook, Deliver returns immediately and sends it later in the background.
func (w webhooks) Deliver(ctx context.Context, payload []byte, signature string) error {
	var event struct {
		Type string
		Data struct {
			Object struct{ Metadata map[string]string }
		}
	}
	if err := json.Unmarshal(payload, &event); err != nil {
		return err
	}

	// The fault "webhook" delays the webhook. So do the faults that lose the charge's response, because
	// a prompt webhook would settle the payment before the demo could show its recovery.
	p := w.in.find(event.Data.Object.Metadata["payment_id"])
	late := p.breaks(hopWebhook) || p.breaks(hopProcessor) || p.breaks(hopRecovery)
	if !late || event.Type != "payment_intent.succeeded" {
		return w.next.Deliver(ctx, payload, signature)
	}

	// Wait in a goroutine. The emulator sends one webhook at a time, so waiting here would delay all
	// others.
	go func() {
		if err := w.deliverLate(p, payload, signature); err != nil {
			w.log.Warn("demo: a held webhook was not delivered", "error", err)
		}
	}()
	return nil
}

// deliverLate waits until a delayed webhook is due and then sends it, twice if the payment has the
// fault "webhook".
func (w webhooks) deliverLate(p *payment, payload []byte, signature string) error {
	ctx, cancel := context.WithTimeout(w.lifetime, webhookTimeout)
	defer cancel()

	if err := p.holdWebhook(ctx); err != nil {
		return err
	}
	if p.inject(hopWebhook) {
		if err := w.next.Deliver(ctx, payload, signature); err != nil {
			return err
		}
	}
	return w.next.Deliver(ctx, payload, signature)
}

// holdWebhook waits until the payment's delayed webhook should be sent. With the fault "unknown",
// that is when evidence of the charge is no longer withheld. Otherwise it is once the payment has
// succeeded without the webhook, or after maxWebhookPauses pauses.
func (p *payment) holdWebhook(ctx context.Context) error {
	if p.breaks(hopRecovery) {
		return clock.System().Sleep(ctx, p.silence())
	}
	for i := 0; i < maxWebhookPauses && !p.published(); i++ {
		if err := clock.System().Sleep(ctx, webhookPause); err != nil {
			return err
		}
	}
	return nil
}

// published reports whether the payment's success has reached the relay.
func (p *payment) published() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.counts[hopRelay] != nil
}

// Push wraps the push provider. Its fault is to show a notification and lose the response.
func (in *Injector) Push(next notify.Sender) notify.Sender { return pusher{next, in} }

type pusher struct {
	next notify.Sender
	in   *Injector
}

// Send sends the notification. If its payment has the fault "push", the first successful send returns
// an error, as if the response had been lost.
func (s pusher) Send(ctx context.Context, n push.Notification) error {
	p := s.in.find(n.ReplaceID)
	p.count(hopPush, "sends")

	if err := s.next.Send(ctx, n); err != nil {
		return err
	}
	if p.inject(hopPush) {
		return errLost
	}
	return nil
}
