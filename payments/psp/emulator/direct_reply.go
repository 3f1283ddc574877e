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

	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// apiObject holds the PaymentIntent, refund and dispute fields that Direct uses.
type apiObject struct {
	ID               string            `json:"id"`
	Amount           int64             `json:"amount"`
	Created          int64             `json:"created"`
	Currency         string            `json:"currency"`
	Metadata         map[string]string `json:"metadata"`
	Status           string            `json:"status"`
	LastPaymentError *apiError         `json:"last_payment_error"`
	FailureReason    string            `json:"failure_reason"`
	PaymentIntent    string            `json:"payment_intent"`
	ClientSecret     string            `json:"client_secret"`
	Reason           string            `json:"reason"`

	CancellationReason  psp.CancelReason         `json:"cancellation_reason"`
	BalanceTransactions []balanceTransactionJSON `json:"balance_transactions"`
}

type apiError struct {
	Type          string     `json:"type"`
	Code          string     `json:"code"`
	DeclineCode   string     `json:"decline_code"`
	PaymentIntent *apiObject `json:"payment_intent"`
}

// reply is a decoded response: an object, a page of objects, or an error.
type reply struct {
	apiObject
	Data     []apiObject `json:"data"`
	HasMore  bool        `json:"has_more"`
	NextPage *string     `json:"next_page"`
	Error    apiError    `json:"error"`

	status    int
	replayed  bool
	requestID string
}

// send sends one request to the emulator and decodes the response. Its errors have the outcome
// Unknown, because the request may have run.
func (d Direct) send(ctx context.Context, r Request) (reply, error) {
	resp, err := d.Core.Do(ctx, r)
	if err != nil {
		return reply{}, &retrytype.Error{
			Code:    CodeNoResponse,
			Message: "no response from the PSP",
			Hint:    "retry with the same idempotency key",
			Err:     err,
		}
	}
	a := reply{status: resp.Status, replayed: resp.Replayed, requestID: resp.ID}
	if err := json.Unmarshal(resp.Body, &a); err != nil {
		return reply{}, &retrytype.Error{
			Code:    retrytype.CodeUnknown,
			Message: "cannot decode the PSP response",
			Err:     err,
		}
	}
	return a, nil
}

// get sends a GET request to the emulator. Any status other than 200 is an error.
func (d Direct) get(ctx context.Context, path string, form url.Values) (reply, error) {
	a, err := d.send(ctx, Request{Method: http.MethodGet, Path: path, Form: form})
	if err == nil && a.status != http.StatusOK {
		err = a.lookupError()
	}
	return a, err
}

// replayedRejection returns the error code of a replayed 400 response, or "" for any other response.
func (a reply) replayedRejection() string {
	if !a.replayed || a.status != http.StatusBadRequest || a.Error.Type != "invalid_request_error" {
		return ""
	}
	return cmp.Or(a.Error.Code, "invalid_request")
}

// writeError classifies an error response to a charge or refund request.
func (a reply) writeError() *retrytype.Error {
	e := a.Error
	out := &retrytype.Error{
		Outcome: retrytype.NotDone,
		Code:    retrytype.CodeInvalid,
		Message: "the PSP returned " + strconv.Itoa(a.status) + " " + e.Type + " " + e.Code + " request " + a.requestID,
	}

	switch {
	case e.Type == "idempotency_error" && a.status == http.StatusConflict:
		out.Outcome, out.Code, out.RetryAfter = retrytype.Unknown, retrytype.CodeInProgress, time.Second
	case e.Type == "idempotency_error":
		out.Outcome, out.Code = retrytype.Unknown, retrytype.CodeKeyReused
	case a.status == http.StatusNotFound:
		out.Code = retrytype.CodeNotFound
	case a.status == http.StatusTooManyRequests && e.Code == "lock_timeout":
		out.Outcome, out.Code, out.RetryAfter = retrytype.Unknown, retrytype.CodeConflict, time.Second
	case a.status == http.StatusTooManyRequests:
		out.Code, out.RetryAfter = retrytype.CodeRateLimited, time.Second
	case a.status >= 500:
		out.Outcome, out.Code = retrytype.Unknown, retrytype.CodeUnknown
		out.Hint = "the PSP replays this error for every retry with the same idempotency key: " +
			"look up the outcome by the payment's or refund's reference"
	}
	return out
}

// lookupError converts the error response to a read or cancel request into a *retrytype.Error. Its
// outcome is always Unknown, because the failure does not show whether the card was charged.
func (a reply) lookupError() error {
	out := &retrytype.Error{Code: retrytype.CodeInvalid, Message: "the PSP returned " + strconv.Itoa(a.status) + " to request " + a.requestID}
	switch {
	case a.status == http.StatusNotFound:
		out.Code = retrytype.CodeNotFound
	case a.status == http.StatusTooManyRequests:
		out.Code, out.RetryAfter = retrytype.CodeRateLimited, time.Second
	case a.status >= 500:
		out.Code = retrytype.CodeUnknown
	}
	return out
}

func (o apiObject) charge(replayed bool) psp.Charge {
	c := psp.Charge{
		ID:        o.ID,
		Reference: o.Metadata[referenceKey],
		Backup:    psp.BackupOf(o.Metadata),
		Amount:    o.Amount,
		Currency:  strings.ToUpper(o.Currency),
		State:     psp.Processing,
		Created:   time.Unix(o.Created, 0).UTC(),
		Replayed:  replayed,
	}
	switch {
	case o.Status == statusSucceeded:
		c.State = psp.Succeeded
	case o.Status == statusNeedsMethod && o.LastPaymentError != nil:
		e := o.LastPaymentError
		c.State, c.Confirmable = psp.StateAfterError(e.Type, e.Code), true
		c.DeclineCode = cmp.Or(e.DeclineCode, e.Code, e.Type)
	case o.Status == statusCanceled:
		c.State, c.DeclineCode = psp.Declined, o.CancellationReason.DeclineCode()
	case o.Status == statusNeedsAction:
		c.State, c.ClientSecret = psp.RequiresAction, o.ClientSecret
	}
	return c
}

// refund converts o to a psp.Refund. An unrecognized status maps to Processing so that the
// caller checks again.
func (o apiObject) refund(replayed bool) psp.Refund {
	r := psp.Refund{
		ID:        o.ID,
		Reference: o.Metadata[refundKey],
		Payment:   o.Metadata[referenceKey],
		Backup:    psp.BackupOf(o.Metadata),
		ChargeID:  o.PaymentIntent,
		Amount:    o.Amount,
		Currency:  strings.ToUpper(o.Currency),
		State:     psp.Processing,
		Created:   time.Unix(o.Created, 0).UTC(),
		Replayed:  replayed,
	}
	switch o.Status {
	case statusSucceeded:
		r.State = psp.Succeeded
	case statusFailed:
		r.State, r.FailureCode = psp.Failed, o.FailureReason
	}
	return r
}

func (o apiObject) dispute(bool) psp.Dispute {
	d := psp.Dispute{
		ID:       o.ID,
		ChargeID: o.PaymentIntent,
		Currency: strings.ToUpper(o.Currency),
		Reason:   o.Reason,
		Created:  time.Unix(o.Created, 0).UTC(),
	}
	for _, t := range o.BalanceTransactions {
		d.Withdrawn += max(0, -t.Amount)
		d.Reinstated += max(0, t.Amount)
	}
	return d
}
