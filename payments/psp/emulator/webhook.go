package emulator

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
)

// SignatureHeader is the header that carries a webhook's signature.
const SignatureHeader = "Stripe-Signature"

// Deliverer sends webhooks.
type Deliverer interface {
	// Deliver sends payload with signature in the [SignatureHeader] header. It returns nil if
	// the receiver responds with 2xx. Any error causes a retry.
	Deliver(ctx context.Context, payload []byte, signature string) error
}

// HTTPDeliverer posts webhooks to one URL.
type HTTPDeliverer struct {
	// URL is the webhook endpoint.
	URL string
	// Client sends the requests, without following redirects. Defaults to a zero http.Client.
	Client *http.Client
}

// Deliver posts the signed payload. It returns an error unless the status is 2xx.
func (d HTTPDeliverer) Deliver(ctx context.Context, payload []byte, signature string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, d.URL, bytes.NewReader(payload))
	if err != nil {
		return fmt.Errorf("emulator: webhook: %w", err)
	}

	req.Header.Set("Content-Type", "application/json; charset=utf-8")
	req.Header.Set(SignatureHeader, signature)

	client := *cmp.Or(d.Client, &http.Client{})
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	resp, err := client.Do(req)
	if err != nil {
		return fmt.Errorf("emulator: webhook: %w", err)
	}
	defer resp.Body.Close() //nolint:errcheck // the body is unused
	_, _ = io.Copy(io.Discard, io.LimitReader(resp.Body, 1<<16))
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("emulator: webhook: the receiver returned %d", resp.StatusCode)
	}
	return nil
}

// Sign returns the value of [SignatureHeader] for a payload sent at the given time.
func Sign(secret string, payload []byte, at time.Time) string {
	t := strconv.FormatInt(at.Unix(), 10)
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(t + "."))
	mac.Write(payload)
	return "t=" + t + ",v1=" + hex.EncodeToString(mac.Sum(nil))
}

// event is a webhook and its delivery state. Only the exported fields are journaled.
type event struct {
	ID      string          `json:"id"`
	Seq     int64           `json:"seq"`
	Type    string          `json:"type"`
	Due     time.Time       `json:"due"`
	Times   int             `json:"times"` // how many times to deliver the webhook: 1, unless an injected fault makes it 0 or 2
	Gap     time.Duration   `json:"gap,omitempty"`
	Payload json.RawMessage `json:"payload"`

	next      time.Time
	delivered int
	attempts  int // failed delivery attempts since the last successful one
	sending   bool
	lastError string
}

type eventJSON struct {
	ID         string `json:"id"`
	Object     string `json:"object"`
	APIVersion string `json:"api_version"`
	Created    int64  `json:"created"`
	Data       struct {
		Object any `json:"object"`
	} `json:"data"`
	Livemode        bool `json:"livemode"`
	PendingWebhooks int  `json:"pending_webhooks"`
	Request         struct {
		ID             string  `json:"id"`
		IdempotencyKey *string `json:"idempotency_key"`
	} `json:"request"`
	Type string `json:"type"`
}

// queueEvent adds a webhook to the journal record w, applying any webhook faults. c.mu must be
// held.
func (c *Core) queueEvent(w *write, kind string, object any, due time.Time) {
	e := event{Seq: c.nextSeq(), Type: kind, Due: due, Times: 1}
	// Derive the event's ID from its kind and three counters: Attempts, Refunded and the number of the
	// dispute's Moves. At least one counter changes between two events of the same kind, so their IDs
	// differ. A retry after a journal error sees the same counters, and so derives the same ID.
	name := kind
	if d := w.Intent.Dispute; d != nil {
		name += strconv.Itoa(len(d.Moves))
	}
	e.ID = string(retrytype.Derive("evt", name, w.Intent.ID, strconv.Itoa(w.Intent.Attempts),
		strconv.FormatInt(w.Intent.Refunded, 10)))
	j := eventJSON{
		ID:              e.ID,
		Object:          "event",
		APIVersion:      apiVersion,
		Created:         due.Unix(),
		PendingWebhooks: 1,
		Type:            kind,
	}
	j.Data.Object = object
	j.Request.ID, j.Request.IdempotencyKey = w.requestID, optional(w.Key)
	e.Payload = conv.JSON(j)

	op := w.operation
	// Only a webhook that is already due can be delivered before the response.
	if now := c.clock.Now(); !due.After(now) && c.take(op, WebhookEarly, "") != nil {
		w.early = append(w.early, e.ID)
	}
	if f := c.take(op, WebhookLate, ""); f != nil {
		e.Due = due.Add(f.By)
	}
	if f := c.take(op, WebhookTwice, ""); f != nil {
		e.Times, e.Gap = 2, f.By
	}
	if c.take(op, WebhookNever, "") != nil {
		e.Times = 0
	}
	w.Events = append(w.Events, e)
}

// RunOnce attempts a batch of due webhooks, oldest first, and returns the number delivered.
// Deliveries that fail or cannot be recorded are retried after a backoff; the error describes the
// first three and counts the rest. Without a Deliverer, RunOnce does nothing.
func (c *Core) RunOnce(ctx context.Context) (n int, err error) {
	const maxReported = 3
	var errs []error
	failed := 0
	for _, id := range c.due() {
		if cause := context.Cause(ctx); cause != nil {
			errs = append(errs, cause)
			break
		}
		ok, err := c.deliver(ctx, id)
		if err != nil {
			failed++
			if failed <= maxReported {
				errs = append(errs, err)
			}
		}
		if ok {
			n++
		}
	}
	if failed > maxReported {
		errs = append(errs, fmt.Errorf("emulator: webhooks: %d more deliveries failed", failed-maxReported))
	}
	return n, errors.Join(errs...)
}

// due returns the IDs of up to webhookBatch webhooks that are due for delivery, the longest overdue
// first. It also drops the fully delivered ones from c.undelivered.
func (c *Core) due() []string {
	now := c.clock.Now()
	c.mu.Lock()
	defer c.mu.Unlock()

	c.undelivered = slices.DeleteFunc(c.undelivered,
		func(n numbered) bool { return c.events[n.id].delivered >= c.events[n.id].Times })
	var found []*event
	for _, o := range c.undelivered {
		if e := c.events[o.id]; e.pending() && !e.next.After(now) {
			found = append(found, e)
		}
	}

	slices.SortStableFunc(found, func(a, b *event) int { return a.next.Compare(b.next) })
	return conv.Each(found[:min(len(found), webhookBatch)], func(e *event) string { return e.ID })
}

func (e *event) pending() bool { return e.delivered < e.Times && !e.sending }

// NextWebhook returns when the next webhook is due, and whether there is one.
func (c *Core) NextWebhook() (at time.Time, found bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, o := range c.undelivered {
		if e := c.events[o.id]; e.pending() && (!found || e.next.Before(at)) {
			at, found = e.next, true
		}
	}
	return at, found
}

// deliver sends one webhook, records the result and reports whether it was delivered. It does nothing
// if the webhook needs no delivery or is already being sent.
func (c *Core) deliver(ctx context.Context, id string) (bool, error) {
	if c.cfg.Deliverer == nil {
		return false, nil
	}
	c.mu.Lock()
	e := c.events[id]
	if e == nil || !e.pending() {
		c.mu.Unlock()
		return false, nil
	}

	e.sending = true
	payload, count := e.Payload, e.delivered+1
	c.mu.Unlock()

	// The deferred call sees this error only if send panics, and then schedules a retry.
	err := errors.New("emulator: the webhook deliverer panicked")
	defer func() { c.finishDelivery(id, err) }()
	err = c.send(ctx, payload)
	if err == nil {
		err = c.commit(ctx, record{At: c.clock.Now(), Webhook: &webhookRecord{Event: id, Delivered: count}})
	}
	if err != nil {
		return false, fmt.Errorf("emulator: deliver %s: %w", id, err)
	}
	return true, nil
}

func (c *Core) send(ctx context.Context, payload []byte) error {
	ctx, cancel := c.clock.WithTimeout(ctx, webhookTimeout)
	defer cancel()
	return c.cfg.Deliverer.Deliver(ctx, payload, Sign(c.cfg.WebhookSecret, payload, c.clock.Now()))
}

// finishDelivery finishes a delivery attempt and schedules a retry if it failed.
func (c *Core) finishDelivery(id string, err error) {
	now := c.clock.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.events[id]
	e.sending, e.lastError = false, ""
	if err != nil {
		e.lastError = err.Error()
		e.attempts++
		e.next = now.Add(webhookBackoff(e.attempts))
	}
}
