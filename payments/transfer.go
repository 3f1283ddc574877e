package payments

import (
	"cmp"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/psp"
)

// transfer is the stored input of a charge or a refund. It holds everything needed to call the card
// processor and record the result, so that recovery can finish without the HTTP request. Later
// releases must be able to decode it.
type transfer struct {
	RefundID   retryproof.ID `json:"refund_id,omitempty"` // the ID of the refund, or empty for a charge
	PaymentID  retryproof.ID `json:"payment_id"`
	Buyer      string        `json:"buyer"`
	OrderID    string        `json:"order_id"`
	MerchantID string        `json:"merchant_id"`
	Amount     int64         `json:"amount"`
	Currency   string        `json:"currency"`
	Method     string        `json:"payment_method,omitempty"` // the payment method; set only for a charge
	ChargeID   string        `json:"charge_id,omitempty"`      // the processor's ID of the charge; set only for a refund
	Trace      string        `json:"trace,omitempty"`

	// RebuiltFrom is set only if the database lost this charge or refund, for example in a restore,
	// and it was rebuilt from the card processor's record. It is that record's creation time.
	RebuiltFrom time.Time `json:"rebuilt_from,omitzero"`

	// ByMerchant reports that the merchant created the payment. Buyer is then the merchant's own ID
	// for its customer, which is unrelated to the names of authenticated buyers.
	ByMerchant bool `json:"by_merchant,omitempty"`

	// Customer, Description and ReceiptEmail are optional and are passed to the processor with a
	// charge.
	Customer     string `json:"customer,omitempty"`
	Description  string `json:"description,omitempty"`
	ReceiptEmail string `json:"receipt_email,omitempty"`
}

// caller returns who created the payment: a buyer's name, or a name such as "merchant m1".
func (t transfer) caller() string {
	if t.ByMerchant {
		return asMerchant + t.MerchantID
	}
	return t.Buyer
}

// namedBuyer returns the customer ID that a merchant supplied when it created the payment. It
// returns "" if a buyer created the payment.
func (t transfer) namedBuyer() string {
	if t.ByMerchant {
		return t.Buyer
	}
	return ""
}

// id returns the ID of the refund, or of the payment if t is a charge. The retryproof operation
// that executes t has the same ID.
func (t transfer) id() retryproof.ID { return cmp.Or(t.RefundID, t.PaymentID) }

// rebuilt reports whether t was recreated from the card processor's record after the database lost
// it. The processor has already run such a charge or refund, so the service must not reject it.
func (t transfer) rebuilt() bool { return !t.RebuiltFrom.IsZero() }

// Fingerprint implements [retryproof.Fingerprinter]: it hashes the fields that a retry must repeat.
// It leaves out Trace, which differs on retries.
func (t transfer) Fingerprint() retryproof.Fingerprint {
	if t.RefundID != "" {
		return retryproof.FingerprintOf(
			retryproof.Text("payment_id", string(t.PaymentID)),
			retryproof.Int("amount", t.Amount),
		)
	}
	return Order{
		OrderID:      t.OrderID,
		MerchantID:   t.MerchantID,
		Amount:       t.Amount,
		Currency:     t.Currency,
		Method:       t.Method,
		Buyer:        t.namedBuyer(),
		Customer:     t.Customer,
		Description:  t.Description,
		ReceiptEmail: t.ReceiptEmail,
	}.Fingerprint()
}

// outcome is the state of a charge or a refund, with its ID at the card processor and its failure
// code.
type outcome struct {
	state retryproof.State
	ref   string // the processor's ID of the charge or refund, if known
	code  string // the decline or failure code, such as "insufficient_funds"
}

// record is a charge or a refund in a form common to the card processor and the local database, so
// that the two can be compared.
type record struct {
	outcome
	// reference is this service's ID of the payment or refund. In a record from the card processor, it
	// is prefixed with the ID of the database that created it (the installation ID).
	reference string
	amount    int64
	currency  string
	createdAt time.Time

	// backup is an encrypted copy of the charge or refund request. The card processor stores it so
	// that a lost request can be rebuilt. It is empty in a record from the database.
	backup string
	// replayed reports that the card processor had already seen the request's idempotency key and
	// returned its stored response.
	replayed bool

	secret      string // the client secret of a charge that requires 3-D Secure
	confirmable bool   // the charge failed, but can still succeed with another card until it is canceled
	rejection   error  // set if the card processor rejected the charge or refund request itself
}

// localID returns the payment or refund ID in r.reference, without the prefix that identifies this
// database to the card processor.
func (r record) localID() retryproof.ID {
	_, id, _ := retryproof.CutInstallation(r.reference)
	return retryproof.ID(id)
}

func chargeRecord(c psp.Charge) record {
	r := record{
		outcome:   outcome{state: stateOf(c.State), ref: c.ID, code: c.DeclineCode},
		reference: c.Reference,
		amount:    c.Amount,
		currency:  c.Currency,
		createdAt: c.Created,
		backup:    c.Backup,
		replayed:  c.Replayed,

		secret:      c.ClientSecret,
		confirmable: c.Confirmable,
	}
	switch {
	case c.State != psp.Failed:
	case c.Confirmable:
		r.code, r.rejection = failureRejected, invalid("the card processor rejected charge "+c.ID+
			" with error code "+c.DeclineCode)
	default:
		r.code, r.rejection = failureRejected, replayedRejection(c.DeclineCode, c.RequestID)
	}
	return r
}

func refundRecord(r psp.Refund) record {
	out := record{
		outcome:   outcome{state: stateOf(r.State), ref: r.ID, code: r.FailureCode},
		reference: r.Reference,
		amount:    r.Amount,
		currency:  r.Currency,
		createdAt: r.Created,
		backup:    r.Backup,
		replayed:  r.Replayed,
	}
	if r.State == psp.Failed && r.ID == "" {
		out.rejection = replayedRejection(r.FailureCode, r.RequestID)
	}
	return out
}

func (p Payment) record() record {
	return record{
		outcome:   outcome{state: p.State, ref: p.ChargeID, code: p.DeclineCode},
		reference: string(p.ID),
		amount:    p.Amount,
		currency:  p.Currency,
		createdAt: p.CreatedAt,
	}
}

func (r Refund) record() record {
	return record{
		outcome:   outcome{state: r.State, ref: r.RefundID, code: r.FailureCode},
		reference: string(r.ID),
		amount:    r.Amount,
		currency:  r.Currency,
		createdAt: r.CreatedAt,
	}
}

func stateOf(s psp.State) retryproof.State {
	switch s {
	case psp.Succeeded:
		return retryproof.StateSucceeded
	case psp.Declined, psp.Failed:
		return retryproof.StateFailed
	}
	return retryproof.StateUnknown
}

// The accounts of the double-entry ledger. A payment moves money from the card processor's account
// to a transit account when it succeeds, and on to the merchant's account when the merchant is
// credited, so the transit balance is the amount not yet credited. A refund goes the other way
// through a separate transit account.
const (
	accountPSP     = "psp:clearing"
	accountTransit = "payments:transit"
	accountRefunds = "refunds:transit"
	// accountOpening is the source of the merchants' opening balances.
	accountOpening = "equity:opening"
	// accountMerchant is a prefix, which the merchant's ID follows.
	accountMerchant = "merchant:"
)

// MerchantAccount returns the name of a merchant's account in the ledger.
func MerchantAccount(merchantID string) string { return accountMerchant + merchantID }

// entry returns the two ledger postings that move an amount from one account to another.
func entry(ref, from, to string, amount int64, currency string) []ledger.Posting {
	return []ledger.Posting{
		{Account: from, Currency: currency, Amount: -amount, Ref: ref},
		{Account: to, Currency: currency, Amount: amount, Ref: ref},
	}
}

// The event types for a successful payment and a successful refund. Events are ordered per merchant.
const (
	EventSucceeded = "payment.succeeded"
	EventRefunded  = "refund.succeeded"
)

// eventBody is the JSON body of the events that the service publishes about payments, refunds and
// disputes.
type eventBody struct {
	RefundID   retryproof.ID `json:"refund_id,omitempty"`
	PaymentID  retryproof.ID `json:"payment_id"`
	Caller     string        `json:"caller"`
	Buyer      string        `json:"buyer,omitempty"` // the merchant's ID for its customer, if the merchant created the payment
	OrderID    string        `json:"order_id"`
	MerchantID string        `json:"merchant_id"`
	Amount     int64         `json:"amount"`
	Currency   string        `json:"currency"`
	// At is when the reported change happened, such as a payment's success. It determines which of the
	// merchant's daily totals includes the amount, however late the event is handled.
	At time.Time `json:"at"`
	// DuplicateOf is the ID of an earlier successful payment for the same order, if any.
	DuplicateOf retryproof.ID `json:"duplicate_of,omitempty"`
	// AdjustmentID is set if the event reports an [Adjustment], such as a dispute. The Reason field
	// holds that adjustment's reason, or the failure code of a failed payment or refund.
	AdjustmentID retryproof.ID `json:"adjustment_id,omitempty"`
	Reason       string        `json:"reason,omitempty"`

	trace string
}

// subject returns the refund's ID if the event concerns a refund, and otherwise the payment's.
func (e eventBody) subject() retryproof.ID { return cmp.Or(e.RefundID, e.PaymentID) }

// id returns the ID of the event that reports the success of the payment or refund.
func (e eventBody) id() string { return e.subject().Sub("SUCCEEDED") }

func (t transfer) succeededAt(at time.Time) eventBody {
	if t.rebuilt() {
		at = t.RebuiltFrom
	}
	return eventBody{
		RefundID:   t.RefundID,
		PaymentID:  t.PaymentID,
		Caller:     t.caller(),
		Buyer:      t.namedBuyer(),
		OrderID:    t.OrderID,
		MerchantID: t.MerchantID,
		Amount:     t.Amount,
		Currency:   t.Currency,
		At:         at,
		trace:      t.Trace,
	}
}
