package payments

import (
	"cmp"
	"strings"
	"time"

	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/ledger"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// Transfer is the stored input of a charge or a refund. It holds everything needed to call the card
// processor and record the result, so that recovery can finish without the HTTP request. Later
// releases must be able to decode it.
type Transfer struct {
	RefundID   retrytype.ID `json:"refund_id,omitempty"` // the ID of the refund, or empty for a charge
	PaymentID  retrytype.ID `json:"payment_id"`
	Buyer      string       `json:"buyer"`
	OrderID    string       `json:"order_id"`
	MerchantID string       `json:"merchant_id"`
	Amount     int64        `json:"amount"`
	Currency   string       `json:"currency"`
	Method     string       `json:"payment_method,omitempty"` // the payment method; set only for a charge
	ChargeID   string       `json:"charge_id,omitempty"`      // the processor's ID of the charge; set only for a refund
	Trace      string       `json:"trace,omitempty"`

	// Shown is the [Standing.Snapshot] with which an operator confirmed a refund. If the order no longer matches
	// it, a new refund is rejected with CodeStateChanged. A retry may have another value. Optional.
	Shown string `json:"shown,omitempty"`

	// RebuiltFrom is set only if the database lost this charge or refund, for example in a restore,
	// and it was rebuilt from the card processor's record. It is that record's creation time.
	RebuiltFrom time.Time `json:"rebuilt_from,omitzero"`

	// ByMerchant reports that the merchant created the payment. Buyer is then the merchant's own ID
	// for its customer, which is unrelated to the names of authenticated buyers.
	ByMerchant bool `json:"by_merchant,omitempty"`

	// Device and DeviceAction are the buyer's device and its number for the payment, if it sent them.
	Device       string `json:"device,omitempty"`
	DeviceAction int64  `json:"device_action,omitempty"`

	// Customer, Description and ReceiptEmail are optional and are passed to the processor with a
	// charge.
	Customer     string `json:"customer,omitempty"`
	Description  string `json:"description,omitempty"`
	ReceiptEmail string `json:"receipt_email,omitempty"`
}

// withoutContact returns t without the details about the buyer that only a repeated charge needs.
func (t Transfer) withoutContact() Transfer {
	t.Customer, t.Description, t.ReceiptEmail = "", "", ""
	return t
}

// caller returns who created the payment: a buyer's name, or a name such as "merchant m1".
func (t Transfer) caller() string {
	if t.ByMerchant {
		return MerchantPrefix + t.MerchantID
	}
	return t.Buyer
}

// namedBuyer returns the customer ID that a merchant supplied when it created the payment. It
// returns "" if a buyer created the payment.
func (t Transfer) namedBuyer() string {
	if t.ByMerchant {
		return t.Buyer
	}
	return ""
}

// ID returns the ID of the refund, or of the payment if t is a charge. The retryproof operation
// that executes t has the same ID.
func (t Transfer) ID() retrytype.ID { return cmp.Or(t.RefundID, t.PaymentID) }

// rebuilt reports whether t was recreated from the card processor's record after the database lost
// it. The processor has already run such a charge or refund, so the service must not reject it.
func (t Transfer) rebuilt() bool { return !t.RebuiltFrom.IsZero() }

// Fingerprint implements [retryproof.Fingerprinter]: it hashes the fields that a retry must repeat.
// It leaves out Trace and Shown, which may differ on retries.
func (t Transfer) Fingerprint() retrytype.Fingerprint {
	if t.RefundID != "" {
		return retrytype.FingerprintOf(
			retrytype.Text("payment_id", string(t.PaymentID)),
			retrytype.Int("amount", t.Amount),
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

// Outcome is the state of a charge or a refund, with its ID at the card processor and its failure
// code.
type Outcome struct {
	State retrytype.State
	Ref   string // the processor's ID of the charge or refund, if known
	Code  string // the decline or failure code, such as "insufficient_funds"
}

// Record is a charge or a refund as the card processor reports it.
type Record struct {
	Outcome
	// Reference is this service's ID of the payment or refund. It is prefixed with the ID of
	// the database that created it; see [System.Reference].
	Reference string
	Amount    int64
	Currency  string
	CreatedAt time.Time

	// Backup is an encrypted copy of the charge or refund request. The card processor stores it so
	// that a lost request can be rebuilt.
	Backup string

	// replayed reports that the card processor had already seen the request's idempotency key and
	// returned its stored response.
	replayed bool

	secret      string // the client secret of a charge that requires 3-D Secure
	confirmable bool   // the charge failed, but can still succeed with another card until it is canceled
	returned    bool   // the funds of the refund came back
	rejection   error  // set if the card processor rejected the charge or refund request itself
}

// LocalID returns the payment or refund ID in r.Reference, without the prefix that identifies this
// database to the card processor.
func (r Record) LocalID() retrytype.ID {
	_, id, _ := retrytype.CutInstallation(r.Reference)
	return retrytype.ID(id)
}

// ChargeRecord converts a charge to a Record. A charge in the state psp.Failed was rejected by the
// processor rather than declined by the bank. Its code becomes [FailureRejected], and the processor's
// own code is kept in an error for the log.
func ChargeRecord(c psp.Charge) Record {
	r := Record{
		Outcome:   Outcome{State: stateOf(c.State), Ref: c.ID, Code: c.DeclineCode},
		Reference: c.Reference,
		Amount:    c.Amount,
		Currency:  c.Currency,
		CreatedAt: c.Created,
		Backup:    c.Backup,
		replayed:  c.Replayed,

		secret:      c.ClientSecret,
		confirmable: c.Confirmable,
	}
	if c.State != psp.Failed {
		return r
	}

	r.Code = FailureRejected
	if c.Confirmable {
		r.rejection = errs.Invalid("the card processor rejected charge " + c.ID +
			" with error code " + c.DeclineCode)
	} else {
		r.rejection = replayedRejection(c.DeclineCode, c.RequestID)
	}
	return r
}

// RefundRecord returns the Record of a refund. If the bank has returned the funds, the processor shows
// the refund as failed, but the Record shows it as successful, and the return is booked separately as
// an [Adjustment]. The merchant thus gets the same two events whether the service first sees the refund
// before or after its return. That also holds if a restore has lost the refund's success.
func RefundRecord(r psp.Refund) Record {
	out := Record{
		Outcome:   Outcome{State: stateOf(r.State), Ref: r.ID, Code: r.FailureCode},
		Reference: r.Reference,
		Amount:    r.Amount,
		Currency:  r.Currency,
		CreatedAt: r.Created,
		Backup:    r.Backup,
		replayed:  r.Replayed,
		returned:  r.Returned,
	}
	if r.Returned {
		out.State = retrytype.StateSucceeded
	}

	// A failure without an ID means that the processor rejected the request and created no refund.
	if r.State == psp.Failed && r.ID == "" {
		out.rejection = replayedRejection(r.FailureCode, r.RequestID)
	}
	return out
}

func stateOf(s psp.State) retrytype.State {
	switch s {
	case psp.Succeeded:
		return retrytype.StateSucceeded
	case psp.Declined, psp.Failed:
		return retrytype.StateFailed
	}
	return retrytype.StateUnknown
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

// MerchantOf returns the merchant that owns a ledger account, or false if it is not a merchant's.
func MerchantOf(account string) (merchantID string, ok bool) {
	return strings.CutPrefix(account, accountMerchant)
}

// post writes the ledger entry that moves an amount from one account to another.
func post(tx *store.Tx, ref, from, to string, amount int64, currency string, at time.Time) error {
	return ledger.Post(tx, from, ledger.Posting{Account: to, Currency: currency, Amount: amount, Ref: ref}, at)
}

// The event types for a successful payment and a successful refund. Events are ordered per merchant.
const (
	EventSucceeded = "payment.succeeded"
	EventRefunded  = "refund.succeeded"
)

// eventBody is the JSON body of the events that the service publishes about payments, refunds and
// disputes.
type eventBody struct {
	RefundID   retrytype.ID `json:"refund_id,omitempty"`
	PaymentID  retrytype.ID `json:"payment_id"`
	Caller     string       `json:"caller"`
	Buyer      string       `json:"buyer,omitempty"` // the merchant's ID for its customer, if the merchant created the payment
	OrderID    string       `json:"order_id"`
	MerchantID string       `json:"merchant_id"`
	Amount     int64        `json:"amount"`
	Currency   string       `json:"currency"`
	// At is when the reported change happened, such as a payment's success. It determines which of the
	// merchant's daily totals includes the amount, however late the event is handled.
	At time.Time `json:"at"`
	// DuplicateOf is the ID of an earlier successful payment for the same order, if any.
	DuplicateOf retrytype.ID `json:"duplicate_of,omitempty"`
	// AdjustmentID is set if the event reports an [Adjustment], such as a dispute. The Reason field
	// holds that adjustment's reason, or the failure code of a failed payment or refund.
	AdjustmentID retrytype.ID `json:"adjustment_id,omitempty"`
	Reason       string       `json:"reason,omitempty"`

	trace string
}

// subject returns the refund's ID if the event concerns a refund, and otherwise the payment's.
func (e eventBody) subject() retrytype.ID { return cmp.Or(e.RefundID, e.PaymentID) }

// id returns the ID of the event that reports the success of the payment or refund.
func (e eventBody) id() string { return e.subject().Sub("SUCCEEDED") }

// succeededAt returns the body of an event about t, dated at. A request that was rebuilt after a
// restore gets the date of the processor's record instead. Events for failures and adjustments start
// from this body too.
func (t Transfer) succeededAt(at time.Time) eventBody {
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
