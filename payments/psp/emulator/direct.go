package emulator

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
)

// CodeNoAnswer is the code of an error after which nobody knows whether the
// company got the request: repeat it with the same key. The Stripe adapter uses
// the same word.
const CodeNoAnswer retryproof.Code = "no-answer"

// referenceKey is the metadata name of psp.ChargeRequest.Reference.
const referenceKey = "payment_id"

// Direct calls the company without a network, in psp's nouns, with the answers and
// the errors that the Stripe adapter gives for the same events; it is what a
// simulator hands to the payments system. It retries nothing.
type Direct struct {
	// Core is the company.
	Core *Core
}

// Charge creates and confirms a PaymentIntent in one request. A decline is a
// Charge with State Declined. See the Stripe adapter for the errors.
func (d Direct) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	a, err := d.ask(ctx, Request{Method: http.MethodPost, Path: "/v1/payment_intents", Key: r.Key, Form: url.Values{
		"amount": {strconv.FormatInt(r.Amount, 10)}, "currency": {strings.ToLower(r.Currency)}, "payment_method": {r.Method},
		"confirm": {"true"}, "error_on_requires_action": {"true"}, "metadata[" + referenceKey + "]": {r.Reference},
		"payment_method_types[0]": {"card"},
	}})
	switch {
	case err != nil:
		return psp.Charge{}, err
	case a.status == http.StatusOK:
		return a.charge(a.replayed), nil
	case a.status == http.StatusPaymentRequired && a.Error.Type == "card_error" && a.Error.PaymentIntent != nil:
		return a.Error.PaymentIntent.charge(a.replayed), nil
	case a.savedRefusal() != "":
		return psp.RefusedCharge(r, a.savedRefusal()), nil
	}
	return psp.Charge{}, a.refusal()
}

// Find returns every PaymentIntent of a reference, newest first. None is no proof
// that there will be none: search lags behind.
func (d Direct) Find(ctx context.Context, reference string) ([]psp.Charge, error) {
	form := url.Values{"query": {"metadata['" + referenceKey + "']:" + QuoteSearch(reference)}, "limit": {"100"}}
	var out []psp.Charge
	for {
		page, err := d.get(ctx, "/v1/payment_intents/search", form)
		if err != nil {
			return nil, err
		}
		for _, i := range page.Data {
			out = append(out, i.charge(false))
		}
		if page.NextPage == nil {
			return out, nil
		}
		form.Set("page", *page.NextPage)
	}
}

// Retrieve returns the PaymentIntent with the given id.
func (d Direct) Retrieve(ctx context.Context, id string) (psp.Charge, error) {
	a, err := d.get(ctx, "/v1/payment_intents/"+url.PathEscape(id), nil)
	if err != nil {
		return psp.Charge{}, err
	}
	return a.charge(false), nil
}

// Webhook verifies a webhook's signature at the given time, within five minutes,
// and reads it. An event that is about neither a charge of ours nor a refund has an
// empty Charge and an empty Refund: answer 2xx and forget it.
func (d Direct) Webhook(payload []byte, header http.Header, now time.Time) (psp.WebhookEvent, error) {
	if err := verify(d.Core.cfg.WebhookSecret, payload, header.Get(SignatureHeader), now); err != nil {
		return psp.WebhookEvent{}, retryproof.Reject(retryproof.CodeUnauthorized, "invalid webhook signature", err)
	}
	var e struct {
		ID       string `json:"id"`
		Type     string `json:"type"`
		Account  string `json:"account"`
		Livemode bool   `json:"livemode"`
		Created  int64  `json:"created"`
		Data     struct {
			Object briefObject `json:"object"`
		} `json:"data"`
	}
	err := json.Unmarshal(payload, &e)
	out := psp.WebhookEvent{ID: e.ID, Type: e.Type, At: time.Unix(e.Created, 0).UTC()}
	if out.Foreign = e.Account != "" || e.Livemode; out.Foreign { // this company is one account in test mode
		return out, nil
	}
	ours, refund := slices.Contains(chargeEvents, e.Type), slices.Contains(refundEvents, e.Type)
	if other := (*json.UnmarshalTypeError)(nil); err != nil && (ours || refund || !errors.As(err, &other)) {
		return psp.WebhookEvent{}, retryproof.Reject(retryproof.CodeInvalid, "the webhook is not an event", err)
	}
	object := &e.Data.Object
	if ours && object.Metadata[referenceKey] != "" {
		out.Charge = object.charge(false)
	}
	if refund {
		if object.ID == "" {
			return psp.WebhookEvent{}, retryproof.Reject(retryproof.CodeInvalid, "the webhook has no refund", nil)
		}
		out.Refund = object.refund(false)
	}
	return out, nil
}

// chargeEvents are the types of the events that are about a PaymentIntent,
// refundEvents of those about a refund; the object of any other may have another
// form. Charge.refunded is about a charge and does not name the refund.
var (
	chargeEvents = []string{"payment_intent.succeeded", "payment_intent.payment_failed", "payment_intent.processing"}
	refundEvents = []string{"refund.created", "refund.updated", "refund.failed", "charge.refund.updated"}
)

// permanentRefusals are the codes after which the same refund can never be made: for
// the charge as it is, no other key and no later try helps.
var permanentRefusals = []string{
	"amount_too_large", "charge_already_refunded", "charge_disputed", "charge_not_refundable", "refund_disputed_payment",
}

// Refund gives money of one charge back. See the Stripe adapter for the errors.
func (d Direct) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	if err := r.Validate(); err != nil {
		return psp.Refund{}, err
	}
	a, err := d.ask(ctx, Request{Method: http.MethodPost, Path: "/v1/refunds", Key: r.Key, Form: url.Values{
		"payment_intent": {r.ChargeID}, "amount": {strconv.FormatInt(r.Amount, 10)},
		"metadata[" + refundKey + "]": {r.Reference}, "metadata[" + referenceKey + "]": {r.Payment},
	}})
	switch {
	case err != nil:
		return psp.Refund{}, err
	case a.status == http.StatusOK:
		return a.refund(a.replayed), nil
	case a.savedRefusal() != "":
		return psp.RefusedRefund(r, a.savedRefusal()), nil
	}
	out := a.refusal()
	if out.Code == retryproof.CodeInvalid && slices.Contains(permanentRefusals, a.Error.Code) {
		out.Code, out.Hint = retryproof.CodePermanent, "an earlier request may have been the refund: look it up by its reference"
	}
	return psp.Refund{}, out
}

// RetrieveRefund returns the refund with the given id, as it is now.
func (d Direct) RetrieveRefund(ctx context.Context, id string) (psp.Refund, error) {
	if id == "" {
		return psp.Refund{}, &retryproof.Error{Code: retryproof.CodeInvalid, Message: "the refund's id is empty"}
	}
	a, err := d.get(ctx, "/v1/refunds/"+url.PathEscape(id), nil)
	if err != nil {
		return psp.Refund{}, err
	}
	return a.refund(false), nil
}

// FindRefunds returns every refund of the charge that carries our reference, newest
// first. A listing does not lag; still, none is no proof while a request may be on
// its way.
func (d Direct) FindRefunds(ctx context.Context, reference, chargeID string) ([]psp.Refund, error) {
	if reference == "" || chargeID == "" {
		return nil, &retryproof.Error{Code: retryproof.CodeInvalid, Message: "the reference or the charge's id is empty"}
	}
	form := url.Values{"payment_intent": {chargeID}}
	var out []psp.Refund
	for after := ""; ; {
		page, next, err := d.list(ctx, "/v1/refunds", form, after, psp.MaxPage)
		if err != nil {
			return nil, err
		}
		for _, o := range page {
			if r := o.refund(false); r.Reference == reference {
				out = append(out, r)
			}
		}
		if next == "" {
			return out, nil
		}
		after = next
	}
}

// List returns a page of the charges that were created in [from, to), newest first,
// and the cursor of the next page, "" when there is none.
func (d Direct) List(ctx context.Context, from, to time.Time, after string, limit int) ([]psp.Charge, string, error) {
	return window(ctx, d, "/v1/payment_intents", from, to, after, limit, briefObject.charge)
}

// ListRefunds is List for refunds: also those that somebody made by hand.
func (d Direct) ListRefunds(ctx context.Context, from, to time.Time, after string, limit int) ([]psp.Refund, string, error) {
	return window(ctx, d, "/v1/refunds", from, to, after, limit, briefObject.refund)
}

// window lists one page of what was created in [from, to).
func window[T any](ctx context.Context, d Direct, path string, from, to time.Time, after string, limit int, read func(briefObject, bool) T) ([]T, string, error) {
	size, err := psp.PageSize(limit)
	if err != nil {
		return nil, "", err
	}
	first, end := psp.Window(from, to)
	if first >= end {
		return nil, "", nil
	}
	form := url.Values{"created[gte]": {strconv.FormatInt(first, 10)}, "created[lt]": {strconv.FormatInt(end, 10)}}
	page, next, err := d.list(ctx, path, form, after, size)
	var out []T
	for _, o := range page {
		out = append(out, read(o, false))
	}
	return out, next, err
}

// list reads one page and returns the cursor of the next.
func (d Direct) list(ctx context.Context, path string, form url.Values, after string, size int) ([]briefObject, string, error) {
	form.Set("limit", strconv.Itoa(size))
	if after != "" {
		form.Set("starting_after", after)
	}
	page, err := d.get(ctx, path, form)
	if err != nil {
		return nil, "", err
	}
	if !page.HasMore || len(page.Data) == 0 {
		return page.Data, "", nil
	}
	return page.Data, page.Data[len(page.Data)-1].ID, nil
}
