package httpapi

import (
	"context"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// The payment's page links to the page "refund" with an idempotency key. The key is in that page's URL,
// so a double click, a reload and the Back button all lead to the same refund. The form also posts the
// amounts that the page showed, and is rejected if they have changed.

// refundPage is the data of the console's page "refund".
type refundPage struct {
	formatter
	Payment *paymentDetails `json:"payment"`

	// Shown is the payment's [payments.Standing.Snapshot]. It is set before the refund.
	Shown string `json:"shown,omitempty"`

	// Refund is nil until the operator has confirmed. Failure is why it has failed, if it has.
	Refund  *payments.RefundView `json:"refund,omitempty"`
	Failure string               `json:"-"`
}

// Spent reports whether the operator has already made a refund with the key, so the form cannot make another.
func (p *refundPage) Spent(actor, key string) bool {
	scope, err := refundScope(actor, p.Payment.standing.Payment, key)
	if err != nil {
		return false
	}
	id := payments.RefundID(scope)
	return slices.ContainsFunc(p.Payment.Refunds, func(r operatorRefund) bool { return r.ID == id })
}

// OffersAmount reports whether the form is filled in. After a failed refund of the order, any amount would
// read as what the buyer is still owed.
func (p *refundPage) OffersAmount() bool { return !p.Payment.standing.HasFailedRefund() }

// confirmRefund returns the form for refunding the payment id.
func (s *Server) confirmRefund(ctx context.Context, query url.Values) (any, error) {
	if err := checkParameters(query, "id", "key"); err != nil {
		return nil, err
	}
	d, err := s.paymentDetails(ctx, query.Get("id"))
	if err != nil {
		return nil, err
	}
	s.addDisputes(ctx, d)
	return &refundPage{formatter: s.formatter(), Payment: d, Shown: d.standing.Snapshot()}, nil
}

// submitRefund handles the confirmed form. The audit log marks an action as failed only if its error
// shows that it had no effect, so the rejections that have moved no money become CodeInvalid.
func (s *Server) submitRefund(ctx context.Context, actor string, input url.Values) (any, error) {
	// A double click cancels the first request, which must still finish.
	ctx, cancel := s.deps.Clock.WithTimeout(context.WithoutCancel(ctx), s.deadline+payments.RecoveryTimeout)
	defer cancel()

	p, err := s.reader.Payment(ctx, retrytype.ID(input.Get("id")), payments.AnyCaller)
	if errs.IsNotFound(err) {
		return nil, errs.Invalid("nothing was refunded, because the payment was not found")
	}
	if err != nil {
		return nil, err
	}
	scope, err := refundScope(actor, p, input.Get("key"))
	if err != nil {
		return nil, err
	}
	amount, err := s.refundAmount(input, p.Currency)
	if err != nil {
		return nil, err
	}

	err = s.sendRefund(ctx, scope, p, amount, input.Get("shown"))
	switch retrytype.CodeOf(err) {
	case retrytype.CodeUnknown, retrytype.CodeInProgress: // the refund is under way
	case retrytype.CodeFailed, retrytype.CodeVoid:
		return nil, s.rejectedRefund(ctx, s.system.Refunds.ID(scope))
	case retrytype.CodeLimitExceeded:
		return nil, s.excessiveRefund(ctx, p)
	case retrytype.CodeKeyReused:
		return nil, errs.Invalid("this form was already submitted with another amount, and has refunded nothing more; " +
			"check the payment's page, and start another refund from there if it is needed")
	case retrytype.CodeNotFound, retrytype.CodeStateChanged:
		return nil, errs.Invalid("nothing was refunded, because " + err.Error())
	default:
		if err != nil {
			return nil, err
		}
	}
	return s.refundResult(ctx, s.system.Refunds.ID(scope))
}

// refundScope returns the scope that key would have in the operator's request to POST /payments/{id}/refunds.
func refundScope(actor string, p payments.Payment, key string) (retrytype.Scope, error) {
	parsed, err := retrytype.ParseKey(key)
	if err != nil {
		return retrytype.Scope{}, errs.Invalid("the refund has no valid idempotency key; start from the payment's page")
	}
	return retrytype.Scope{
		Endpoint: refundsOf(string(p.ID)),
		Caller:   payments.OperatorPrefix + strings.TrimPrefix(actor, payments.OperatorPrefix),
		Key:      parsed,
	}, nil
}

// refundAmount reads a script's field amount, in minor units, or the form's field. That is named after the
// currency, as in USD=12.50, so that the audit log has the amount with its unit.
func (s *Server) refundAmount(input url.Values, currency string) (int64, error) {
	if !input.Has(currency) {
		amount, err := strconv.ParseInt(input.Get("amount"), 10, 64)
		if err != nil {
			return 0, errs.Invalid("amount must be a whole number of minor units, such as 3000")
		}
		return amount, s.deps.Currencies.CheckRefund(amount, currency)
	}

	// Only a script has been shown nothing.
	if input.Get("shown") == "" {
		return 0, errs.Invalid("the form is incomplete; start from the payment's page")
	}
	amount, err := s.deps.Currencies.ParseDecimal(input.Get(currency), currency)
	if err != nil {
		return 0, amountError(currency, err.Error())
	}
	if amount == 0 {
		return 0, amountError(currency, "the amount must be more than zero")
	}
	if err := s.deps.Currencies.CheckRefund(amount, currency); err != nil {
		return 0, amountError(currency,
			"the processor cannot refund "+s.deps.Currencies.Format(amount, currency)+"; in minor units, "+err.Error())
	}
	return amount, nil
}

func amountError(currency, message string) error {
	return &admin.FieldError{Field: currency, Message: message}
}

// sendRefund refunds amount from p, once for the key in scope. shown is optional.
func (s *Server) sendRefund(ctx context.Context, scope retrytype.Scope, p payments.Payment, amount int64, shown string) error {
	transfer, err := s.system.PrepareRefund(ctx, scope, p, amount)
	if err != nil {
		return err
	}
	ctx, err = s.requireHome(ctx, p.MerchantID)
	if err != nil {
		return err
	}

	// A refund that exists is only replayed, so it needs no check.
	_, err = s.reader.Refund(ctx, transfer.RefundID)
	if errs.IsNotFound(err) {
		err = s.checkOrder(ctx, p, scope.Caller, shown)
	}
	if err != nil {
		return err
	}

	transfer.Shown = shown
	_, err = s.system.Refunds.Runner.Do(ctx, scope, transfer)
	return err
}

// checkOrder compares p's order with the processor before a new refund.
func (s *Server) checkOrder(ctx context.Context, p payments.Payment, operator, shown string) error {
	booked, err := s.system.CheckOrder(ctx, p, operator)
	if retrytype.CodeOf(err) == retrytype.CodeStateChanged {
		return err
	}
	if err != nil {
		const message = "nothing was refunded, because the order could not be checked at the processor"
		return retrytype.Reject(retrytype.CodeUnavailable, message, err)
	}

	// With shown, the refund's transaction finds any change of the amounts, and describes it.
	if shown != "" {
		return s.reader.CheckFailures(ctx, p, shown)
	}
	if booked > 0 {
		const message = "the processor had a refund or dispute of this order that was not recorded yet; " +
			"check whether the refund is still needed"
		return retrytype.Reject(retrytype.CodeStateChanged, message, nil)
	}
	return nil
}

// rejectedRefund returns the error for a refund that the processor has rejected, with its code.
func (s *Server) rejectedRefund(ctx context.Context, id retrytype.ID) error {
	refund, err := s.reader.Refund(ctx, id)
	if errs.IsNotFound(err) {
		return errs.Invalid("nothing was refunded, because the idempotency key was voided")
	}
	if err != nil {
		return err
	}

	message := "nothing was refunded, because " + whyRefundFailed(refund)
	if refund.FailureCode != "" {
		message += ". The processor's code is " + refund.FailureCode
	}
	return errs.Invalid(message)
}

// excessiveRefund returns the error for a refund of more than is left of p.
func (s *Server) excessiveRefund(ctx context.Context, p payments.Payment) error {
	p, err := s.reader.Payment(ctx, p.ID, payments.AnyCaller)
	if err != nil {
		return err
	}
	return amountError(p.Currency, "at most "+s.deps.Currencies.Format(p.Refundable(), p.Currency)+" can be refunded")
}

// refundResult returns the page for a refund that was accepted. Unlike the stored result, the refund's
// row shows whether the bank has returned it since.
func (s *Server) refundResult(ctx context.Context, id retrytype.ID) (*refundPage, error) {
	unread := func(err error) error {
		return &retrytype.Error{
			Code:    retrytype.CodeUnknown,
			Message: "the refund may have been made",
			Hint:    "submit this form again, which cannot refund twice",
			Err:     err,
		}
	}
	refund, err := s.reader.Refund(ctx, id)
	if err != nil {
		return nil, unread(err)
	}
	d, err := s.paymentDetails(ctx, string(refund.PaymentID))
	if err != nil {
		return nil, unread(err)
	}

	page := &refundPage{formatter: s.formatter(), Payment: d, Refund: new(refund.View())}
	if refund.Failed() {
		page.Failure = whyRefundFailed(refund)
	}
	return page, nil
}

// requireHome returns an error unless this is the merchant's home Region. Writes with the returned
// context fail if the home moves.
func (s *Server) requireHome(ctx context.Context, merchant string) (context.Context, error) {
	if s.router == nil {
		return ctx, nil
	}
	home, err := s.system.Home(ctx, merchant)
	if err != nil {
		return nil, err
	}
	if home != s.deps.Region {
		return nil, errs.Invalid("only the merchant's home Region changes its payments; use the console of Region " + home)
	}
	return region.WithCaller(ctx, merchant), nil
}
