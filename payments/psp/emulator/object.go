package emulator

import (
	"strconv"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/retrytype"
)

// Supported PaymentIntent statuses.
const (
	statusNeedsMethod  = "requires_payment_method"
	statusNeedsConfirm = "requires_confirmation"
	statusNeedsAction  = "requires_action"
	statusCanceled     = "canceled"
	statusProcessing   = "processing"
	statusSucceeded    = "succeeded"
)

// intent is the emulator's version of a Stripe PaymentIntent, the object that tracks one payment.
// Each time it changes, the whole struct is appended to the emulator's persistent log ([Journal]).
type intent struct {
	ID          string            `json:"id"`
	Seq         int64             `json:"seq"`
	Amount      int64             `json:"amount"`
	Currency    string            `json:"currency"`
	Method      string            `json:"method,omitempty"`
	Description string            `json:"description,omitempty"`
	Metadata    map[string]string `json:"metadata,omitempty"`
	Created     time.Time         `json:"created"`
	Status      string            `json:"status"`
	// Customer is checked only for its cus_ prefix, because the emulator has no customers.
	// ReceiptEmail is stored, but no receipt is sent.
	Customer     string `json:"customer,omitempty"`
	ReceiptEmail string `json:"receipt_email,omitempty"`
	// Token is the confirmation token that the PaymentIntent has used up, if any.
	Token string `json:"token,omitempty"`
	// ExplicitTypes reports whether the PaymentIntent was created with payment_method_types.
	ExplicitTypes bool `json:"explicit_types,omitempty"`
	// NeedsReturnURL reports whether the PaymentIntent accepts payment methods that redirect the
	// customer, so that confirming it requires a return_url.
	NeedsReturnURL     bool     `json:"needs_return_url,omitempty"`
	CancellationReason string   `json:"cancellation_reason,omitempty"`
	Dispute            *dispute `json:"dispute,omitempty"`
	// Attempts counts confirmations. Charge and event IDs are derived from it.
	Attempts int      `json:"attempts,omitempty"`
	Declined *decline `json:"declined,omitempty"`
	// ChargeID and ChargedAt are set once the card is charged; a ChargedAt in the future means that
	// the charge is still processing. ChargeKey is the idempotency key of the latest attempt to
	// charge.
	ChargeID  string    `json:"charge_id,omitempty"`
	ChargeKey string    `json:"charge_key,omitempty"`
	ChargedAt time.Time `json:"charged_at,omitzero"`
	// Refunded is the total amount of all refunds, including those that fail later, which are also
	// listed in Returns.
	Refunded int64      `json:"refunded,omitempty"`
	Returns  []returned `json:"returns,omitempty"`
}

// returned is the amount of a failed refund and the time at which the bank returns it, which may be
// in the future.
type returned struct {
	At     time.Time `json:"at"`
	Amount int64     `json:"amount"`
}

// decline is the reason a card was declined.
type decline struct {
	Code        string `json:"code"`
	DeclineCode string `json:"decline_code"`
	Method      string `json:"method"`
}

// codeAuthenticationFailure is the error code of a failed 3-D Secure challenge, which has no
// decline code.
const codeAuthenticationFailure = "payment_intent_authentication_failure"

func (i *intent) clientSecret() string {
	return i.ID + "_secret_" + strings.TrimPrefix(string(retrytype.Derive("s", i.ID)), "s_")
}

// status is the PaymentIntent's status at the given time.
func (i *intent) status(now time.Time) string {
	if i.Status == statusSucceeded && now.Before(i.ChargedAt) {
		return statusProcessing
	}
	return i.Status
}

// refunded returns the total of the refunds that have not failed as of now.
func (i *intent) refunded(now time.Time) int64 {
	total := i.Refunded
	for _, r := range i.Returns {
		if !now.Before(r.At) {
			total -= r.Amount
		}
	}
	return total
}

// newID derives an object ID from the idempotency key and its generation, which increases each time
// the key is reused after expiring. Every process therefore produces the same ID for the same
// request. Without a key, it derives the ID from seq and at.
func newID(kind, key string, generation int, seq int64, at time.Time) string {
	if key != "" {
		return string(retrytype.Derive(kind, "key", key, strconv.Itoa(generation)))
	}
	return string(retrytype.Derive(kind, "number", strconv.FormatInt(seq, 10), strconv.FormatInt(at.UnixMicro(), 10)))
}

type intentJSON struct {
	ID                 string            `json:"id"`
	Object             string            `json:"object"`
	Amount             int64             `json:"amount"`
	AmountCapturable   int64             `json:"amount_capturable"`
	AmountReceived     int64             `json:"amount_received"`
	CancellationReason string            `json:"cancellation_reason,omitempty"`
	CaptureMethod      string            `json:"capture_method"`
	ClientSecret       string            `json:"client_secret"`
	ConfirmationMethod string            `json:"confirmation_method"`
	Created            int64             `json:"created"`
	Currency           string            `json:"currency"`
	Customer           *string           `json:"customer"`
	ReceiptEmail       *string           `json:"receipt_email"`
	Description        *string           `json:"description"`
	LastPaymentError   *errorJSON        `json:"last_payment_error"`
	LatestCharge       *string           `json:"latest_charge"`
	Livemode           bool              `json:"livemode"`
	Metadata           map[string]string `json:"metadata"`
	NextAction         map[string]string `json:"next_action,omitempty"`
	PaymentMethod      *string           `json:"payment_method"`
	PaymentMethodTypes []string          `json:"payment_method_types"`
	Status             string            `json:"status"`
}

func (i *intent) render(now time.Time) *intentJSON {
	j := &intentJSON{
		ID:                 i.ID,
		Object:             "payment_intent",
		Amount:             i.Amount,
		CaptureMethod:      "automatic_async",
		ClientSecret:       i.clientSecret(),
		CancellationReason: i.CancellationReason,
		ConfirmationMethod: "automatic",
		Created:            i.Created.Unix(),
		Currency:           i.Currency,
		Customer:           optional(i.Customer),
		ReceiptEmail:       optional(i.ReceiptEmail),
		Description:        optional(i.Description),
		LatestCharge:       optional(i.ChargeID),
		Metadata:           nonNil(i.Metadata),
		PaymentMethod:      optional(i.Method),
		PaymentMethodTypes: []string{"card"},
		Status:             i.status(now),
	}
	if j.Status == statusSucceeded {
		j.AmountReceived = i.Amount
	}
	if j.Status == statusNeedsAction {
		j.NextAction = map[string]string{"type": "use_stripe_sdk"}
	}
	if i.Declined != nil {
		j.LastPaymentError = i.Declined.render()
		if i.Status == statusNeedsMethod {
			j.PaymentMethod = nil
		}
	}
	return j
}

type chargeJSON struct {
	ID             string            `json:"id"`
	Object         string            `json:"object"`
	Amount         int64             `json:"amount"`
	AmountCaptured int64             `json:"amount_captured"`
	AmountRefunded int64             `json:"amount_refunded"`
	Captured       bool              `json:"captured"`
	Created        int64             `json:"created"`
	Currency       string            `json:"currency"`
	Livemode       bool              `json:"livemode"`
	Metadata       map[string]string `json:"metadata"`
	Paid           bool              `json:"paid"`
	PaymentIntent  string            `json:"payment_intent"`
	PaymentMethod  string            `json:"payment_method"`
	Refunded       bool              `json:"refunded"`
	Status         string            `json:"status"`
}

func (i *intent) renderCharge(now time.Time) *chargeJSON {
	j := &chargeJSON{
		ID:             i.ChargeID,
		Object:         "charge",
		Amount:         i.Amount,
		AmountRefunded: i.refunded(now),
		Created:        i.ChargedAt.Unix(),
		Currency:       i.Currency,
		Metadata:       nonNil(i.Metadata),
		PaymentIntent:  i.ID,
		PaymentMethod:  i.Method,
		Refunded:       i.refunded(now) == i.Amount,
		Status:         "pending",
	}
	if i.status(now) == statusSucceeded {
		j.Status, j.Paid, j.Captured, j.AmountCaptured = statusSucceeded, true, true, i.Amount
	}
	return j
}

type methodJSON struct {
	ID     string `json:"id"`
	Object string `json:"object"`
	Type   string `json:"type"`
}

type errorJSON struct {
	Code          string      `json:"code,omitempty"`
	DeclineCode   string      `json:"decline_code,omitempty"`
	Message       string      `json:"message"`
	Param         string      `json:"param,omitempty"`
	PaymentIntent *intentJSON `json:"payment_intent,omitempty"`
	PaymentMethod *methodJSON `json:"payment_method,omitempty"`
	Type          string      `json:"type"`
}

func (d *decline) render() *errorJSON {
	return &errorJSON{
		Type:          "card_error",
		Code:          d.Code,
		DeclineCode:   d.DeclineCode,
		Message:       "The card was declined.",
		PaymentMethod: &methodJSON{ID: d.Method, Object: "payment_method", Type: "card"},
	}
}

// failure is an error response in Stripe's format.
type failure struct {
	status int
	errorJSON
}

func (f *failure) body() []byte { return conv.JSON(map[string]errorJSON{"error": f.errorJSON}) }

func requestError(status int, code, param, message string) *failure {
	return &failure{status, errorJSON{Type: "invalid_request_error", Code: code, Param: param, Message: message}}
}

func invalid(code, param, message string) *failure { return requestError(400, code, param, message) }

func missing(kind, id, param string) *failure {
	return requestError(404, "resource_missing", param, "No such "+kind+": '"+id+"'")
}

func internal(message string) *failure {
	return &failure{500, errorJSON{Type: "api_error", Message: message}}
}

type listJSON struct {
	Object  string `json:"object"`
	Data    []any  `json:"data"`
	HasMore bool   `json:"has_more"`
	URL     string `json:"url"`
	// NextPage is set only in search results.
	NextPage *string `json:"next_page,omitempty"`
}

func optional(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

// nonNil makes missing metadata encode as {}.
func nonNil(metadata map[string]string) map[string]string {
	if metadata == nil {
		return map[string]string{}
	}
	return metadata
}
