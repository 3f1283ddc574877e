// Package psp defines the types exchanged with a payment service provider (PSP), the external
// card processor. Package payments declares the client interface. Package psp/stripe implements
// it, and works with both Stripe and psp/emulator.
//
// The Go API of the payment service has no stability promise, and may change in any release.
package psp

import (
	"errors"
	"strings"
	"time"

	"github.com/retryproof/retryproof/retrytype"
)

// ErrKeySpent is wrapped by a server error that the PSP has stored under the idempotency key and
// replayed. The outcome is unknown, but that request has ended and no retry will run.
var ErrKeySpent = errors.New("the idempotency key cannot run again")

// Account identifies the PSP account that a client's credentials belong to.
type Account struct {
	// ID is the PSP's ID of the account, such as "acct_1", or empty if the PSP does not disclose it.
	ID string
	// Mode is "live" if charges move real money, and otherwise "test".
	Mode string
	// Credential is a hash of the API key and the PSP's address. Optional.
	Credential string
}

// State is the status of a charge or refund at the PSP.
type State string

const (
	// Succeeded is the state of a charge that was paid or a refund that was issued.
	Succeeded State = "SUCCEEDED"
	// Declined is the state of a charge that was declined or canceled. It is final unless
	// Charge.Confirmable is set, which means that the charge can still be completed with another
	// card.
	Declined State = "DECLINED"
	// Processing is the state of a charge or refund that the PSP has accepted but that has no
	// outcome yet.
	Processing State = "PROCESSING"
	// RequiresAction is the state of a charge that waits for the cardholder to complete 3-D Secure.
	RequiresAction State = "REQUIRES_ACTION"
	// Failed is the state of a refund that was not issued or was returned by the bank, or of a
	// charge that the PSP rejected for a reason other than the card. It is final unless
	// Charge.Confirmable is set.
	Failed State = "FAILED"
)

// StateAfterError returns the state of a charge whose last attempt ended with an error of Stripe's
// type and code (docs.stripe.com/error-codes). It is Declined for a card error or an attempt that the
// cardholder did not complete, and otherwise Failed.
func StateAfterError(errorType, code string) State {
	incomplete := code == "payment_intent_authentication_failure" ||
		strings.HasPrefix(code, "payment_intent_payment_attempt_")
	if errorType == "card_error" || incomplete {
		return Declined
	}
	return Failed
}

// CancelReason is the reason for canceling a charge that has not succeeded. The values are Stripe's.
type CancelReason string

// The reasons for canceling a charge.
const (
	Abandoned CancelReason = "abandoned"
	Requested CancelReason = "requested_by_customer"
)

// DeclineCode returns the Charge.DeclineCode of a charge that was canceled for this reason.
func (r CancelReason) DeclineCode() string {
	if r == Abandoned {
		return "expired"
	}
	return "canceled"
}

// IsConfirmationToken reports whether a payment method is given as a single-use token from Stripe's
// Payment Element.
func IsConfirmationToken(method string) bool { return strings.HasPrefix(method, "ctoken_") }

// ChargeRequest is a request to charge a card. Retries must use identical fields.
type ChargeRequest struct {
	// Key is the idempotency key to send to the PSP. The service derives it from the installation
	// ID and the payment ID.
	Key string
	// Reference is the payment ID, prefixed with the installation ID. The PSP stores it with the
	// charge, so the charge can be looked up after the idempotency key expires.
	Reference string
	// Amount is in minor units of Currency (cents for USD), greater than 0.
	Amount int64
	// Currency is ISO 4217, upper case.
	Currency string
	// Method is the payment method, for example "pm_1", or a token; see [IsConfirmationToken].
	Method string
	// Customer is the PSP's ID of the customer that Method belongs to, such as "cus_1". Optional.
	Customer string
	// Description appears in the PSP's dashboard and on receipts. Optional.
	Description string
	// ReceiptEmail is the address to which the PSP sends a receipt. Optional.
	ReceiptEmail string
	// Backup is opaque ASCII text that the PSP stores with the charge and returns with it, so that
	// the payment can be rebuilt if the database loses it. Optional; see [AddBackup].
	Backup string
	// Unconfirmed creates the charge without trying the card. It is used to cancel a payment whose
	// charge request may still be in flight: it uses up the idempotency key, so the PSP rejects
	// that request if it arrives later. If it arrived first, the error is CodeKeyReused. Method,
	// Customer and ReceiptEmail are not sent, because an invalid value would make the PSP reject
	// the unconfirmed charge too.
	Unconfirmed bool
}

// Charge is the PSP's record of a charge.
type Charge struct {
	// ID is assigned by the PSP. It is empty if the PSP rejected the request without creating a
	// charge; see [RejectedCharge].
	ID string
	// Reference and Backup are copied from the ChargeRequest.
	Reference string
	Backup    string
	Amount    int64
	Currency  string
	State     State
	// DeclineCode is the reason if State is Declined or Failed.
	DeclineCode string
	// Confirmable reports that a Declined or Failed charge can still succeed, if the cardholder has
	// its client secret and tries another card. Canceling the charge rules that out. It is false if
	// the card was declined in the response to the original request, because the client secret was
	// then never given out.
	Confirmable bool
	// ClientSecret lets the cardholder's browser or app complete the charge. It is set if State is
	// RequiresAction, and must not be logged.
	ClientSecret string
	// RequestID is the PSP's ID of the API request, to quote to its support team. It is set if the
	// PSP rejected the request; see [RejectedCharge].
	RequestID string
	// Created is the creation time by the PSP's clock.
	Created time.Time
	// Replayed reports whether the PSP returned a stored response for the idempotency key.
	Replayed bool
}

// WebhookEvent is a verified PSP event about a charge, refund or dispute. For any other event, the
// Charge, Refund and Dispute fields are empty, and the caller should acknowledge and ignore it.
type WebhookEvent struct {
	// ID is the PSP's event ID, used to deduplicate deliveries.
	ID   string
	Type string
	// Foreign reports that the event belongs to a PSP account or mode (test or live) other than the
	// configured one, even if it names one of this service's payments. Charge, Refund and Dispute
	// are then empty.
	Foreign bool
	// Charge is set for events about a charge, unless the charge has no Reference (payment ID).
	Charge Charge
	// Refund is set, with a non-empty ID, for events about a refund. Its Reference is empty if
	// the refund was created outside this service, for example in the PSP's dashboard.
	Refund Refund
	// Dispute is set, with a non-empty ID, for events about a dispute.
	Dispute Dispute
	At      time.Time
}

// MaxPage is the maximum page size of a list request. It matches Stripe's limit.
const MaxPage = 100

// Window converts [from, to) to Unix seconds, the resolution of PSP timestamps. A timestamp c is
// in the interval exactly when first <= c < end, so adjacent windows have no gap or overlap.
// Times before 1970 are clamped to 0.
func Window(from, to time.Time) (first, end int64) {
	return ceilSecond(from), ceilSecond(to)
}

func ceilSecond(t time.Time) int64 {
	s := t.Unix()
	if t.Nanosecond() > 0 {
		s++
	}
	return max(0, s)
}

// PageSize returns the page size to use for limit: [MaxPage] if limit is 0 or exceeds it, and
// limit otherwise. A negative limit is an error.
func PageSize(limit int) (int, error) {
	switch {
	case limit < 0:
		return 0, &retrytype.Error{Code: retrytype.CodeInvalid, Message: "limit must not be negative"}
	case limit == 0:
		return MaxPage, nil
	}
	return min(limit, MaxPage), nil
}
