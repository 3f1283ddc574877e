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

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// CodeNoResponse is the error code of a request that got no response, and so may or may not have
// run. Retry with the same idempotency key. The Stripe adapter uses the same code.
const CodeNoResponse retrytype.Code = "no-response"

// referenceKey is the metadata key that stores psp.ChargeRequest.Reference.
const referenceKey = "payment_id"

// Direct is an in-process client for simulations. It returns the same results and errors as the
// Stripe adapter, without using the network. It never retries.
type Direct struct {
	// Core is the emulator to call.
	Core *Core
}

// Charge creates a PaymentIntent and, unless r.Unconfirmed is set, confirms it in the same request.
// A decline is a Charge with State Declined. The errors are those documented in package psp/stripe.
func (d Direct) Charge(ctx context.Context, r psp.ChargeRequest) (psp.Charge, error) {
	form := url.Values{
		"amount":                         {strconv.FormatInt(r.Amount, 10)},
		"currency":                       {strings.ToLower(r.Currency)},
		"metadata[" + referenceKey + "]": {r.Reference},
		"payment_method_types[0]":        {"card"},
	}
	details := map[string]string{"description": r.Description}
	if !r.Unconfirmed {
		form.Set("confirm", "true")
		form.Set("use_stripe_sdk", "true")
		form.Set("payment_method", r.Method)
		details["customer"], details["receipt_email"] = r.Customer, r.ReceiptEmail
	}
	for name, value := range details { // order: the form is sorted when it is encoded
		if value != "" {
			form.Set(name, value)
		}
	}

	a, err := d.send(ctx, Request{
		Method: http.MethodPost,
		Path:   "/v1/payment_intents",
		Key:    r.Key,
		Form:   withBackup(form, r.Backup),
	})
	switch {
	case err != nil:
		return psp.Charge{}, err
	case a.status == http.StatusOK:
		return a.charge(a.replayed), nil
	case a.status == http.StatusPaymentRequired && a.Error.Type == "card_error" && a.Error.PaymentIntent != nil:
		declined := a.Error.PaymentIntent.charge(a.replayed)
		declined.Confirmable = false
		return declined, nil
	case a.replayedRejection() != "":
		return psp.RejectedCharge(r, a.replayedRejection(), a.requestID), nil
	}
	return psp.Charge{}, a.writeError()
}

func withBackup(form url.Values, backup string) url.Values {
	metadata := map[string]string{}
	psp.AddBackup(metadata, backup)
	for key, value := range metadata { // order: the form is a map too
		form.Set("metadata["+key+"]", value)
	}
	return form
}

// Find returns the PaymentIntents whose payment_id metadata equals reference, newest first. Search
// is eventually consistent, so an empty result does not prove that no charge exists.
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

// Cancel cancels a PaymentIntent if that is still possible, and returns its current state.
func (d Direct) Cancel(ctx context.Context, id string, reason psp.CancelReason) (psp.Charge, error) {
	form := url.Values{}
	if reason != "" {
		form.Set("cancellation_reason", string(reason))
	}

	path := "/v1/payment_intents/" + url.PathEscape(id) + "/cancel"
	a, err := d.send(ctx, Request{Method: http.MethodPost, Path: path, Form: form})
	switch {
	case err != nil:
		return psp.Charge{}, err
	case a.status == http.StatusOK:
		return a.charge(false), nil
	case a.Error.Code == "payment_intent_unexpected_state":
		return d.Retrieve(ctx, id)
	}
	return psp.Charge{}, a.lookupError()
}

// Webhook verifies and parses a webhook, which must be signed within five minutes of now. The
// result's Charge, Refund and Dispute are all empty if the event is about none of those, is about a
// charge without payment_id metadata, or is Foreign (from a connected account or live mode).
// Acknowledge such events with a 2xx status and ignore them.
func (d Direct) Webhook(payload []byte, header http.Header, now time.Time) (psp.WebhookEvent, error) {
	if err := verify(d.Core.cfg.WebhookSecret, payload, header.Get(SignatureHeader), now); err != nil {
		return psp.WebhookEvent{}, retrytype.Reject(retrytype.CodeUnauthorized, "invalid webhook signature", err)
	}
	var e struct {
		ID       string `json:"id"`
		Type     string `json:"type"`
		Account  string `json:"account"`
		Livemode bool   `json:"livemode"`
		Created  int64  `json:"created"`
		Data     struct {
			Object apiObject `json:"object"`
		} `json:"data"`
	}

	err := json.Unmarshal(payload, &e)
	out := psp.WebhookEvent{ID: e.ID, Type: e.Type, At: time.Unix(e.Created, 0).UTC()}
	if out.Foreign = e.Account != "" || e.Livemode; out.Foreign { // the emulator is a single test-mode account
		return out, nil
	}

	ours, refund := slices.Contains(chargeEvents, e.Type), slices.Contains(refundEvents, e.Type)
	disputed := strings.HasPrefix(e.Type, "charge.dispute.")
	if other := (*json.UnmarshalTypeError)(nil); err != nil && (ours || refund || disputed || !errors.As(err, &other)) {
		return psp.WebhookEvent{}, retrytype.Reject(retrytype.CodeInvalid, "webhook payload is not a valid event", err)
	}

	object := &e.Data.Object
	if ours && object.Metadata[referenceKey] != "" {
		out.Charge = object.charge(false)
	}
	if refund {
		if object.ID == "" {
			return psp.WebhookEvent{}, retrytype.Reject(retrytype.CodeInvalid, "the refund webhook does not contain a valid refund object", nil)
		}
		out.Refund = object.refund(false)
	}
	if disputed {
		if object.ID == "" {
			return psp.WebhookEvent{}, retrytype.Reject(retrytype.CodeInvalid, "the dispute webhook does not contain a valid dispute object", nil)
		}
		out.Dispute = object.dispute(false)
	}
	return out, nil
}

// Event types whose object is a PaymentIntent or a refund. Other events may have any shape.
// charge.refunded is excluded because its object is the charge and does not identify the refund.
var (
	chargeEvents = []string{
		"payment_intent.succeeded", "payment_intent.payment_failed", "payment_intent.processing", "payment_intent.canceled",
	}
	refundEvents = []string{"refund.created", "refund.updated", "refund.failed", "charge.refund.updated"}
)

// permanentRefundCodes are the error codes for refunds that the charge's current state rules out,
// even if they are retried later or with a different key.
var permanentRefundCodes = []string{
	"amount_too_large", "charge_already_refunded", "charge_disputed", "charge_not_refundable", "refund_disputed_payment",
}

// Refund refunds all or part of a charge. The errors are those documented in package psp/stripe.
func (d Direct) Refund(ctx context.Context, r psp.RefundRequest) (psp.Refund, error) {
	if err := r.Validate(); err != nil {
		return psp.Refund{}, err
	}
	a, err := d.send(ctx, Request{
		Method: http.MethodPost,
		Path:   "/v1/refunds",
		Key:    r.Key,
		Form: withBackup(url.Values{
			"payment_intent":                 {r.ChargeID},
			"amount":                         {strconv.FormatInt(r.Amount, 10)},
			"metadata[" + refundKey + "]":    {r.Reference},
			"metadata[" + referenceKey + "]": {r.Payment},
		}, r.Backup),
	})
	switch {
	case err != nil:
		return psp.Refund{}, err
	case a.status == http.StatusOK:
		return a.refund(a.replayed), nil
	case a.replayedRejection() != "":
		return psp.RejectedRefund(r, a.replayedRejection(), a.requestID), nil
	}

	out := a.writeError()
	if out.Code == retrytype.CodeInvalid && slices.Contains(permanentRefundCodes, a.Error.Code) {
		out.Code, out.Hint = retrytype.CodePermanent, "an earlier attempt may have created the refund: look it up by reference"
	}
	return psp.Refund{}, out
}

// RetrieveRefund returns the current state of the refund with the given ID.
func (d Direct) RetrieveRefund(ctx context.Context, id string) (psp.Refund, error) {
	if id == "" {
		return psp.Refund{}, &retrytype.Error{Code: retrytype.CodeInvalid, Message: "refund ID is required"}
	}
	a, err := d.get(ctx, "/v1/refunds/"+url.PathEscape(id), nil)
	if err != nil {
		return psp.Refund{}, err
	}
	return a.refund(false), nil
}

// FindRefunds returns the charge's refunds that were created with the given
// [psp.RefundRequest].Reference, newest first. Lists are strongly consistent, but an empty result
// proves nothing while a request is in flight.
func (d Direct) FindRefunds(ctx context.Context, reference, chargeID string) ([]psp.Refund, error) {
	if reference == "" || chargeID == "" {
		return nil, &retrytype.Error{Code: retrytype.CodeInvalid, Message: "reference and charge ID are required"}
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
	return window(ctx, d, "/v1/payment_intents", from, to, after, limit, apiObject.charge)
}

// ListRefunds returns a page of the refunds created in [from, to), including those created
// manually, with the same paging as [Direct.List].
func (d Direct) ListRefunds(ctx context.Context, from, to time.Time, after string, limit int) ([]psp.Refund, string, error) {
	return window(ctx, d, "/v1/refunds", from, to, after, limit, apiObject.refund)
}

// ListDisputes returns a page of the disputes opened in [from, to), with the same paging as
// [Direct.List].
func (d Direct) ListDisputes(ctx context.Context, from, to time.Time, after string, limit int) ([]psp.Dispute, string, error) {
	return window(ctx, d, "/v1/disputes", from, to, after, limit, apiObject.dispute)
}

// window returns one page of the PaymentIntents, refunds or disputes at path that were created in
// [from, to), converted by read, and the cursor of the next page.
func window[T any](ctx context.Context, d Direct, path string, from, to time.Time, after string, limit int, read func(apiObject, bool) T) ([]T, string, error) {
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

// list returns one page of the list endpoint at path and the cursor of the next page, or "" if
// there is none.
func (d Direct) list(ctx context.Context, path string, form url.Values, after string, size int) ([]apiObject, string, error) {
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
