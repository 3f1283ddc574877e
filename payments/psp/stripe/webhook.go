package stripe

import (
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"time"

	stripesdk "github.com/stripe/stripe-go/v85"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
)

// signatureHeader carries a webhook's signature.
const signatureHeader = "Stripe-Signature"

// Webhook verifies and reads a webhook; now is the time of its arrival.
//
// An event about a refund has it in Refund, even when it is none of ours: then
// somebody made it by hand and its Reference is empty. charge.refunded is not one of
// these, since it does not name the refund: subscribe to refund.created,
// refund.updated and refund.failed.
//
// An event that is about neither the outcome of one of our charges nor a refund
// (another type, or a PaymentIntent without our reference) is returned with its id
// and type, empty otherwise, and no error: see [Ignored]. Answer it with 2xx, or
// Stripe sends it for three days.
//
// A signature says who sends, not whose event it is: one secret may serve a platform and the
// accounts that are connected to it, and test and live mode alike. An event of another
// account or mode than ours is returned as Foreign. (A look-up or a listing needs no such
// check: the secret key opens one account in one mode.)
//
// Errors are NotDone: unauthorized when the signature does not hold, invalid when
// what was signed is no event.
func (c *Client) Webhook(payload []byte, header http.Header, now time.Time) (psp.WebhookEvent, error) {
	if err := c.VerifyHeader(header, now); err != nil {
		return psp.WebhookEvent{}, err
	}
	// The library checks the digest; the time was ours to check, since the library asks the machine's clock.
	if err := stripesdk.ValidatePayload(payload, header.Get(signatureHeader), c.secret, stripesdk.WithIgnoreTolerance()); err != nil {
		return psp.WebhookEvent{}, unsigned(err)
	}
	var e struct { // no more than every kind of event has
		ID       string          `json:"id"`
		Account  string          `json:"account"`
		Livemode bool            `json:"livemode"`
		Type     string          `json:"type"`
		Created  json.RawMessage `json:"created"`
		Data     json.RawMessage `json:"data"`
	}
	if err := json.Unmarshal(payload, &e); err != nil || e.ID == "" || e.Type == "" {
		return psp.WebhookEvent{}, invalidEvent("the webhook is not an event")
	}
	out := psp.WebhookEvent{ID: e.ID, Type: e.Type, At: createdAt(e.Created)}
	if out.Foreign = e.Account != c.account || e.Livemode != c.live; out.Foreign {
		return out, nil
	}
	switch stripesdk.EventType(e.Type) {
	case stripesdk.EventTypePaymentIntentSucceeded, stripesdk.EventTypePaymentIntentPaymentFailed,
		stripesdk.EventTypePaymentIntentProcessing, stripesdk.EventTypePaymentIntentCanceled:
		var i stripesdk.PaymentIntent
		if err := readObject(e.Data, &i); err != nil || i.ID == "" {
			return psp.WebhookEvent{}, invalidEvent("the webhook has no PaymentIntent")
		}
		if i.Metadata[referenceKey] != "" {
			out.Charge = chargeOf(&i, false)
		}
	case stripesdk.EventTypeRefundCreated, stripesdk.EventTypeRefundUpdated, stripesdk.EventTypeRefundFailed,
		stripesdk.EventTypeChargeRefundUpdated:
		var r stripesdk.Refund
		if err := readObject(e.Data, &r); err != nil || r.ID == "" {
			return psp.WebhookEvent{}, invalidEvent("the webhook has no refund")
		}
		out.Refund = refundOf(&r, false)
	}
	return out, nil
}

// readObject reads what an event is about.
func readObject(raw json.RawMessage, into any) error {
	var data stripesdk.EventData
	if err := json.Unmarshal(raw, &data); err != nil {
		return err
	}
	return json.Unmarshal(data.Raw, into)
}

func invalidEvent(message string) error {
	return &retryproof.Error{Outcome: retryproof.NotDone, Code: retryproof.CodeInvalid, Message: message}
}

// createdAt reads an event's time: seconds since 1970, or RFC 3339 in newer kinds
// of events; the zero time when it is neither.
func createdAt(raw json.RawMessage) time.Time {
	var seconds int64
	if json.Unmarshal(raw, &seconds) == nil {
		return time.Unix(seconds, 0).UTC()
	}
	var at time.Time
	if json.Unmarshal(raw, &at) == nil {
		return at.UTC()
	}
	return time.Time{}
}

// Ignored reports that a verified webhook is neither about a charge of ours nor about
// a refund.
func Ignored(e psp.WebhookEvent) bool { return e.Charge.State == "" && e.Refund.State == "" }

// VerifyHeader judges what there is of a webhook before its body is read. The error is
// that of Webhook, for a signature that is missing, cannot be read, or is not of now.
func (c *Client) VerifyHeader(header http.Header, now time.Time) error {
	if c.secret == "" {
		return unsigned(errors.New("there is no WebhookSecret in the configuration"))
	}
	values := header.Values(signatureHeader)
	if len(values) != 1 {
		return unsigned(errors.New("there must be one Stripe-Signature header"))
	}
	at, err := signedAt(values[0])
	if err != nil {
		return unsigned(err)
	}
	if age := now.Sub(at); age > c.tolerance || age < -c.tolerance {
		return unsigned(errors.New("the signature's time is too far from now"))
	}
	return nil
}

func unsigned(err error) error {
	return retryproof.Reject(retryproof.CodeUnauthorized, "invalid webhook signature", err)
}

// signedAt reads the one time of a signature header.
func signedAt(header string) (time.Time, error) {
	var at time.Time
	found := false
	for part := range strings.SplitSeq(header, ",") {
		value, ok := strings.CutPrefix(part, "t=")
		if !ok {
			continue
		}
		seconds, err := strconv.ParseInt(value, 10, 64)
		if err != nil || found {
			return time.Time{}, errors.New("the signature must have one time")
		}
		at, found = time.Unix(seconds, 0), true
	}
	if !found {
		return time.Time{}, errors.New("the signature must have one time")
	}
	return at, nil
}
