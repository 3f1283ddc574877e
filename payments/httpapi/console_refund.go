package httpapi

import (
	"context"
	"net/url"
	"strconv"
	"strings"

	"github.com/retryproof/retryproof/patterns/region"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// An operator refunds in two steps. The payment's page sends an amount and an idempotency key to the
// page "refund", which posts both once the operator confirms. The key is in that page's URL, so a
// double click, a reload and the Back button all lead to the same refund. The form also posts the
// amounts that the page showed, and is rejected if they have changed.

// refundPage is the data of the console's page "refund".
type refundPage struct {
	formatter
	Payment operatorPayment `json:"payment"`
	Amount  int64           `json:"amount"`

	// Others are the other payments that still pay the same order. They are set before the refund.
	Others []operatorPayment `json:"others,omitempty"`
	// Shown is the [payments.Snapshot] of Payment and Others. It is set before the refund.
	Shown string `json:"shown,omitempty"`
	// Refund is nil until the operator has confirmed.
	Refund *payments.RefundView `json:"refund,omitempty"`
}

// confirmRefund returns the confirmation for refunding the amount in the parameter decimal, such as
// "12.50", from the payment id.
func (s *Server) confirmRefund(ctx context.Context, query url.Values) (any, error) {
	p, err := s.reader.Payment(ctx, retrytype.ID(query.Get("id")), payments.AnyCaller)
	if err != nil {
		return nil, err
	}
	page := refundPage{formatter: formatter{s.deps.Currencies}, Payment: operatorPaymentOf(p)}

	page.Amount, err = s.deps.Currencies.ParseDecimal(query.Get("decimal"), p.Currency)
	if err != nil {
		return nil, err
	}
	if err := s.deps.Currencies.CheckRefund(page.Amount, p.Currency); err != nil {
		return nil, err
	}

	others, err := s.reader.OtherPayments(ctx, p)
	if err != nil {
		return nil, err
	}
	page.Others = conv.Each(others, operatorPaymentOf)
	page.Shown = payments.Snapshot(p, others)
	return page, nil
}

// submitRefund handles the confirmed form. The audit log marks an action as failed only after
// CodeInvalid, so the rejections that have moved no money get that code.
func (s *Server) submitRefund(ctx context.Context, actor string, input url.Values) (any, error) {
	// A double click cancels the first request, which must still finish.
	ctx, cancel := s.deps.Clock.WithTimeout(context.WithoutCancel(ctx), s.deadline+payments.RecoveryTimeout)
	defer cancel()

	page, err := s.refundAs(ctx, actor, input)
	switch retrytype.CodeOf(err) {
	case retrytype.CodeNotFound, retrytype.CodeStateChanged, retrytype.CodeLimitExceeded,
		retrytype.CodeKeyReused, retrytype.CodeFailed, retrytype.CodeVoid:
		return nil, errs.Invalid("this request has refunded nothing: " + err.Error())
	}
	return page, err
}

// refundAs refunds the field amount, in minor units, from the payment id. The field key has the scope
// that it would have in the operator's request to POST /payments/{id}/refunds. The field shown is
// optional, because a script has been shown nothing.
func (s *Server) refundAs(ctx context.Context, actor string, input url.Values) (*refundPage, error) {
	amount, err := strconv.ParseInt(input.Get("amount"), 10, 64)
	if err != nil {
		return nil, errs.Invalid("amount must be a whole number of minor units, such as 3000")
	}
	key, err := retrytype.ParseKey(input.Get("key"))
	if err != nil {
		return nil, errs.Invalid("the refund has no valid idempotency key; start from the payment's page")
	}
	p, err := s.reader.Payment(ctx, retrytype.ID(input.Get("id")), payments.AnyCaller)
	if err != nil {
		return nil, err
	}
	if err := s.deps.Currencies.CheckRefund(amount, p.Currency); err != nil {
		return nil, err
	}

	scope := retrytype.Scope{
		Endpoint: refundsOf(string(p.ID)),
		Caller:   payments.OperatorPrefix + strings.TrimPrefix(actor, payments.OperatorPrefix),
		Key:      key,
	}
	transfer, err := s.system.PrepareRefund(ctx, scope, p, amount)
	if err != nil {
		return nil, err
	}
	ctx, err = s.requireHome(ctx, p.MerchantID)
	if err != nil {
		return nil, err
	}

	transfer.Shown = input.Get("shown")
	_, err = s.system.Refunds.Runner.Do(ctx, scope, transfer)
	code := retrytype.CodeOf(err)
	underWay := code == retrytype.CodeUnknown || code == retrytype.CodeInProgress
	if err != nil && !underWay {
		return nil, err
	}

	// Unlike the stored result, the row shows whether the bank has returned the refund since.
	refund, err := s.reader.Refund(ctx, transfer.RefundID)
	if err != nil {
		return nil, &retrytype.Error{
			Code:    retrytype.CodeUnknown,
			Message: "the refund may have been made",
			Hint:    "reload this page, which cannot refund twice",
			Err:     err,
		}
	}
	view := refund.View()
	return &refundPage{
		formatter: formatter{s.deps.Currencies},
		Payment:   operatorPaymentOf(p),
		Amount:    amount,
		Refund:    &view,
	}, nil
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
		return nil, errs.Invalid("only the merchant's home Region makes refunds; use the console of Region " + home)
	}
	return region.WithCaller(ctx, merchant), nil
}
