package httpapi

import (
	"context"
	"net/url"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// keepPage is the data of the console's page "keep", on which an operator decides not to refund a duplicate.
type keepPage struct {
	formatter
	Payment *paymentDetails `json:"payment"`
	Shown   string          `json:"shown"` // the payment's [payments.Standing.Snapshot]
}

func (s *Server) confirmKeep(ctx context.Context, query url.Values) (any, error) {
	d, err := s.paymentDetails(ctx, query.Get("id"))
	if err != nil {
		return nil, err
	}
	return &keepPage{formatter: s.formatter(), Payment: d, Shown: d.standing.Snapshot()}, nil
}

// keptPayment is the result of the page's form.
type keptPayment struct {
	ID retrytype.ID `json:"id"`
}

// Location returns the page to show after the form.
func (p keptPayment) Location() string { return paymentURL(p.ID) }

// submitKeep handles the form. As in [Server.submitRefund], a rejection gets CodeInvalid for the audit log.
func (s *Server) submitKeep(ctx context.Context, _ string, input url.Values) (any, error) {
	ctx, cancel := s.deps.Clock.WithTimeout(ctx, s.deadline)
	defer cancel()

	p, err := s.reader.Payment(ctx, retrytype.ID(input.Get("id")), payments.AnyCaller)
	if errs.IsNotFound(err) {
		return nil, errs.Invalid("the payment was not found")
	}
	if err != nil {
		return nil, err
	}
	ctx, err = s.requireHome(ctx, p.MerchantID)
	if err != nil {
		return nil, err
	}

	err = s.system.Keep(ctx, p, input.Get("shown"))
	if retrytype.CodeOf(err) == retrytype.CodeStateChanged {
		return nil, errs.Invalid(err.Error())
	}
	return keptPayment{p.ID}, err
}
