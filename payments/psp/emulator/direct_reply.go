package emulator

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
)

// briefObject is what Direct needs of a PaymentIntent or of a refund.
type briefObject struct {
	ID               string            `json:"id"`
	Amount           int64             `json:"amount"`
	Created          int64             `json:"created"`
	Currency         string            `json:"currency"`
	Metadata         map[string]string `json:"metadata"`
	Status           string            `json:"status"`
	LastPaymentError *briefError       `json:"last_payment_error"`
	FailureReason    string            `json:"failure_reason"`
	PaymentIntent    string            `json:"payment_intent"`
}

type briefError struct {
	Type          string       `json:"type"`
	Code          string       `json:"code"`
	DeclineCode   string       `json:"decline_code"`
	PaymentIntent *briefObject `json:"payment_intent"`
}

// reply is an answer as Direct reads it: an object, a page of them, or an error.
type reply struct {
	briefObject
	Data     []briefObject `json:"data"`
	HasMore  bool          `json:"has_more"`
	NextPage *string       `json:"next_page"`
	Error    briefError    `json:"error"`

	status   int
	replayed bool
}

// ask sends one request. Its errors are Unknown.
func (d Direct) ask(ctx context.Context, r Request) (reply, error) {
	resp, err := d.Core.Do(ctx, r)
	if err != nil {
		return reply{}, &retryproof.Error{Code: CodeNoAnswer, Message: "the PSP did not answer", Hint: "repeat with the same key", Err: err}
	}
	a := reply{status: resp.Status, replayed: resp.Replayed}
	if err := json.Unmarshal(resp.Body, &a); err != nil {
		return reply{}, &retryproof.Error{Code: retryproof.CodeUnknown, Message: "the PSP's answer cannot be read", Err: err}
	}
	return a, nil
}

// get looks something up; any answer but 200 is an error.
func (d Direct) get(ctx context.Context, path string, form url.Values) (reply, error) {
	a, err := d.ask(ctx, Request{Method: http.MethodGet, Path: path, Form: form})
	if err == nil && a.status != http.StatusOK {
		err = a.lookupRefused()
	}
	return a, err
}

// savedRefusal is why the first request of a key was refused, when the answer is from the
// memory of the key; empty for any other answer.
func (a reply) savedRefusal() string {
	if !a.replayed || a.status != http.StatusBadRequest || a.Error.Type != "invalid_request_error" {
		return ""
	}
	return cmp.Or(a.Error.Code, "invalid_request")
}

// refusal classifies an answered error of a charge or of a refund.
func (a reply) refusal() *retryproof.Error {
	e := a.Error
	out := &retryproof.Error{
		Outcome: retryproof.NotDone, Code: retryproof.CodeInvalid,
		Message: "the PSP answered " + strconv.Itoa(a.status) + " " + e.Type + " " + e.Code,
	}
	switch {
	case e.Type == "idempotency_error" && a.status == http.StatusConflict:
		out.Outcome, out.Code, out.RetryAfter = retryproof.Unknown, retryproof.CodeInProgress, time.Second
	case e.Type == "idempotency_error":
		out.Outcome, out.Code = retryproof.Unknown, retryproof.CodeKeyReused
	case a.status == http.StatusNotFound:
		out.Code = retryproof.CodeNotFound
	case a.status == http.StatusTooManyRequests && e.Code == "lock_timeout":
		out.Outcome, out.Code, out.RetryAfter = retryproof.Unknown, retryproof.CodeConflict, time.Second
	case a.status == http.StatusTooManyRequests:
		out.Code, out.RetryAfter = retryproof.CodeRateLimited, time.Second
	case a.status >= 500:
		out.Outcome, out.Code = retryproof.Unknown, retryproof.CodeUnknown
		out.Hint = "the key keeps this answer: look it up by its reference"
	}
	return out
}

// lookupRefused classifies a failed lookup: it says nothing about any charge, so
// its outcome is always Unknown.
func (a reply) lookupRefused() error {
	out := &retryproof.Error{Code: retryproof.CodeInvalid, Message: "the PSP answered " + strconv.Itoa(a.status) + " to a lookup"}
	switch {
	case a.status == http.StatusNotFound:
		out.Code = retryproof.CodeNotFound
	case a.status == http.StatusTooManyRequests:
		out.Code, out.RetryAfter = retryproof.CodeRateLimited, time.Second
	case a.status >= 500:
		out.Code = retryproof.CodeUnknown
	}
	return out
}

func (o briefObject) charge(replayed bool) psp.Charge {
	c := psp.Charge{
		ID: o.ID, Reference: o.Metadata[referenceKey], Amount: o.Amount, Currency: strings.ToUpper(o.Currency),
		State: psp.Processing, Created: time.Unix(o.Created, 0).UTC(), Replayed: replayed,
	}
	switch {
	case o.Status == statusSucceeded:
		c.State = psp.Succeeded
	case o.Status == statusNeedsMethod && o.LastPaymentError != nil:
		c.State, c.DeclineCode = psp.Declined, o.LastPaymentError.DeclineCode
	}
	return c
}

// refund reads a refund. One whose status is not known here is Processing: it is
// asked again.
func (o briefObject) refund(replayed bool) psp.Refund {
	r := psp.Refund{
		ID: o.ID, Reference: o.Metadata[refundKey], Payment: o.Metadata[referenceKey], ChargeID: o.PaymentIntent,
		Amount: o.Amount, Currency: strings.ToUpper(o.Currency), State: psp.Processing,
		Created: time.Unix(o.Created, 0).UTC(), Replayed: replayed,
	}
	switch o.Status {
	case statusSucceeded:
		r.State = psp.Succeeded
	case statusFailed:
		r.State, r.FailureCode = psp.Failed, o.FailureReason
	}
	return r
}
