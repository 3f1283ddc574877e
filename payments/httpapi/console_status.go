package httpapi

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// status is where a payment stands, as support would put it to the buyer. A payment's state only
// reports the outcome of its charge, and stays SUCCEEDED through refunds and disputes.
type status string

const (
	statusPaid              status = "paid"
	statusRefundDue         status = "refund_due" // a duplicate that the buyer has not got back
	statusRefundPending     status = "refund_pending"
	statusRefundFailed      status = "refund_failed"
	statusPartiallyRefunded status = "partially_refunded"
	statusRefunded          status = "refunded"
	statusDisputed          status = "disputed"
	statusProcessing        status = "processing"
	statusUnknown           status = "unknown"
	statusNotCharged        status = "not_charged"
)

// Label returns the status in words.
func (s status) Label() string {
	if s == statusUnknown {
		return "Outcome unknown"
	}
	return capitalized(strings.ReplaceAll(string(s), "_", " "))
}

// Tone returns the color of the status.
func (s status) Tone() admin.Tone {
	switch s {
	case statusPaid:
		return admin.Good
	case statusProcessing, statusRefundPending:
		return admin.Info
	case statusRefundDue, statusUnknown, statusDisputed:
		return admin.Warning
	case statusRefundFailed:
		return admin.Bad
	}
	return admin.Neutral
}

// capitalized returns text, which must start with an ASCII letter, with a capital letter.
func capitalized(text string) string { return strings.ToUpper(text[:1]) + text[1:] }

// settledStatus returns the status of a payment whose charge has an outcome.
func settledStatus(p payments.Standing) status {
	switch {
	case p.State != retrytype.StateSucceeded:
		return statusNotCharged
	case p.Disputed > 0:
		return statusDisputed
	case p.IsDuplicate() && p.Refundable() > 0:
		return statusRefundDue
	case p.RefundPending() > 0:
		return statusRefundPending
	case p.FailedRefund() != nil && len(p.Order) == 0: // a payment to keep needs no refund
		return statusRefundFailed
	case p.Refunded >= p.Amount:
		return statusRefunded
	case p.Refunded > 0:
		return statusPartiallyRefunded
	}
	return statusPaid
}

func (s *Server) statusOf(ctx context.Context, p payments.Standing) (status, error) {
	if p.State.Final() {
		return settledStatus(p), nil
	}
	if p.State != retrytype.StateUnknown || p.ClientSecret != "" {
		return statusProcessing, nil
	}

	// A charge that the processor has reported as pending is UNKNOWN too, but is not in doubt.
	charge, err := s.system.Charges.Runner.Get(ctx, p.ID)
	if err != nil && !errs.IsNotFound(err) {
		return "", err
	}
	if s.deps.Clock.Now().Before(charge.WaitUntil) {
		return statusProcessing, nil
	}
	return statusUnknown, nil
}

// operatorPayment is an operator's view of a payment. Its State distinguishes PENDING from UNKNOWN,
// which other clients both see as PROCESSING.
type operatorPayment struct {
	payments.PaymentView
	State  retrytype.State `json:"state"`
	Status status          `json:"status"`
	// Note adds to the status, such as "Duplicate, order paid 3 times".
	Note     string `json:"note,omitempty"`
	Caller   string `json:"caller"`
	ChargeID string `json:"charge_id,omitempty"`

	// Refunded does not include RefundPending.
	Refunded      int64 `json:"refunded"`
	RefundPending int64 `json:"refund_pending,omitempty"`
	Disputed      int64 `json:"disputed,omitempty"`
	Refundable    int64 `json:"refundable"`

	// TimesPaid is set if the order was paid several times. Duplicate is false for the payment to keep,
	// and for one that an operator has Kept.
	TimesPaid int  `json:"times_paid,omitempty"`
	Duplicate bool `json:"duplicate,omitempty"`
	Kept      bool `json:"kept,omitempty"`

	CreatedAt time.Time `json:"created_at"`
	UpdatedAt time.Time `json:"updated_at"`

	standing payments.Standing
}

// viewOf returns the operator's view of p.
func (s *Server) viewOf(ctx context.Context, standings payments.Standings, p payments.Payment) (operatorPayment, error) {
	standing, err := standings.Of(ctx, p)
	if err != nil {
		return operatorPayment{}, err
	}
	status, err := s.statusOf(ctx, standing)
	if err != nil {
		return operatorPayment{}, err
	}

	return operatorPayment{
		PaymentView:   standing.View(),
		State:         standing.State,
		Status:        status,
		Note:          s.formatter().note(standing),
		Caller:        standing.Caller,
		ChargeID:      standing.ChargeID,
		Refunded:      standing.RefundCompleted(),
		RefundPending: standing.RefundPending(),
		Disputed:      standing.Disputed,
		Refundable:    standing.Refundable(),
		TimesPaid:     len(standing.Order),
		Duplicate:     standing.IsDuplicate(),
		Kept:          standing.Kept,
		CreatedAt:     standing.CreatedAt,
		UpdatedAt:     standing.UpdatedAt,
		standing:      standing,
	}, nil
}

// note returns the one fact that a list shows beside a payment's status, or "".
func (f formatter) note(p payments.Standing) string {
	failed := p.FailedRefund()
	switch {
	case p.IsDuplicate() && failed != nil:
		return "Duplicate, its refund failed"
	case p.IsDuplicate() && p.Refunded > 0 && p.Refundable() > 0:
		return "Duplicate, " + f.Money(p.Refundable(), p.Currency) + " left to refund"
	case p.IsDuplicate():
		return "Duplicate, order paid " + times(len(p.Order))
	case p.Kept:
		return "Kept by an operator"
	case len(p.Order) > 0:
		return "Order paid " + times(len(p.Order)) + ", keep this"
	case p.ClientSecret != "":
		return "Waiting for 3-D Secure"
	case p.State.Final() && p.State != retrytype.StateSucceeded:
		return capitalized(whyNotCharged(p.Payment))
	case p.Disputed > 0:
		return f.Money(p.Disputed, p.Currency) + " withheld"
	case p.RefundPending() > 0:
		return f.Money(p.RefundPending(), p.Currency) + " not confirmed yet"
	case failed != nil:
		return capitalized(whyRefundFailed(*failed))
	case p.Refunded > 0 && p.Refunded < p.Amount:
		return f.Money(p.Refunded, p.Currency) + " refunded"
	}
	return ""
}

func times(n int) string {
	switch n {
	case 1:
		return "once"
	case 2:
		return "twice"
	}
	return fmt.Sprint(n, " times")
}

// whyNotCharged returns the reason that a payment has ended without a charge, as a clause.
func whyNotCharged(p payments.Payment) string {
	switch {
	case p.Amount == 0:
		return "it was canceled before its request arrived"
	case p.State == retrytype.StateVoid:
		return "an operator voided it"
	case p.DeclineCode == "":
		return "it failed"
	case p.DeclineCode == payments.FailureRejected:
		return "the processor rejected the request"
	case p.DeclineCode == psp.Requested.DeclineCode():
		return "it was canceled"
	case p.DeclineCode == psp.Abandoned.DeclineCode():
		return "it expired before it was completed"
	}
	return "the card was declined (" + inWords(p.DeclineCode) + ")"
}

// whyRefundFailed returns the reason that a refund has not reached the buyer, as a clause.
func whyRefundFailed(r payments.Refund) string {
	code := inWords(cmp.Or(r.FailureCode, "no reason given"))
	switch obstacle := psp.ObstacleOf(r.FailureCode); {
	case r.State == retrytype.StateVoid:
		return "an operator voided it"
	case obstacle == psp.ChargeDisputed:
		return "the buyer has disputed the charge"
	case obstacle == psp.AlreadyRefunded:
		return "the charge was already refunded at the processor"
	case r.Reversed():
		return "the bank returned it (" + code + ")"
	}
	return "the processor did not accept it (" + code + ")"
}

// inWords turns a code such as insufficient_funds into words.
func inWords(code string) string { return strings.ReplaceAll(code, "_", " ") }
