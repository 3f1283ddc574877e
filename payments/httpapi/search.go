package httpapi

import (
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// maxFound is the most payments that a search returns for each kind of match, such as by order ID or
// by buyer.
const maxFound = 50

// searchResult is the data of the console's page "payments".
type searchResult struct {
	formatter
	Found []foundBody `json:"found"`
	Limit int         `json:"limit"`
	// Next is the parameter "after" for older payments: of all buyers, or of the one that was searched for.
	Next string `json:"next,omitempty"`
}

type foundBody struct {
	operatorPayment
	// By is the kind of identifier that matched the search: payment, refund, order, key, buyer or
	// charge. It is empty without a search.
	By string `json:"by"`
}

// searchPayments returns the payments that match the parameter q, or all without it, newest first.
func (s *Server) searchPayments(ctx context.Context, query url.Values) (any, error) {
	name, after := strings.TrimSpace(query.Get("q")), query.Get("after")
	if query.Has("q") && name == "" || len(name) > 3*maxFieldBytes {
		return nil, errs.Invalid("the query parameter q must be a payment ID, refund ID, order ID, MERCHANT/ORDER, " +
			"idempotency key, buyer or processor charge ID")
	}

	// Treat q as a buyer's name first. If it is empty, this lists everyone's payments.
	latest, next, err := s.latest(ctx, name, after)
	if err != nil {
		return nil, err
	}
	result := searchResult{
		formatter: formatter{s.deps.Currencies},
		Found:     []foundBody{},
		Limit:     maxFound,
		Next:      next,
	}

	// found adds payments to the result, once each. by is the kind of identifier that matched.
	found := func(by string, list ...payments.Payment) {
		for _, p := range list {
			if !slices.ContainsFunc(result.Found, func(f foundBody) bool { return f.ID == p.ID }) {
				result.Found = append(result.Found, foundBody{operatorPaymentOf(p), by})
			}
		}
	}

	switch {
	case name == "":
		found("", latest...)
	case after != "": // of the matches for q, only a buyer's payments have further pages
		found("buyer", latest...)
	default:
		err = s.search(ctx, name, latest, found)
	}
	slices.SortStableFunc(result.Found, func(a, b foundBody) int { return b.CreatedAt.Compare(a.CreatedAt) })
	return result, err
}

// search calls found with the payments that match name, an identifier that an operator has entered.
// If none is in the database it queries the processor, which also has the charges whose response
// was lost. ofBuyer holds the latest payments of the buyer with that name.
func (s *Server) search(
	ctx context.Context, name string, ofBuyer []payments.Payment, found func(by string, list ...payments.Payment),
) error {
	// A payment or refund ID, with or without the installation's prefix, needs no other search.
	installation, id, _ := retrytype.CutInstallation(name)
	if strings.HasPrefix(name, "pay_") || strings.HasPrefix(name, "ref_") {
		id = name
	}
	if id != "" {
		return s.searchID(ctx, installation, id, found)
	}

	// Try name as an order ID, as MERCHANT/ORDER, as an idempotency key and as a buyer.
	matched := false
	merchant, order, _ := strings.Cut(name, "/")
	for _, of := range []struct {
		by string
		payments.Query
	}{
		{"order", payments.Query{OrderID: name}},
		{"order", payments.Query{MerchantID: merchant, OrderID: order}},
		{"key", payments.Query{Key: name}},
	} {
		of.Limit = maxFound
		if of.OrderID == "" && of.Key == "" {
			continue
		}
		list, err := s.reader.Payments(ctx, of.Query)
		if err != nil {
			return err
		}
		found(of.by, list...)
		matched = matched || len(list) > 0
	}

	found("buyer", ofBuyer...)
	if matched || len(ofBuyer) > 0 {
		return nil
	}

	// Finally, try it as the processor's ID of a charge, whose reference names the payment.
	charge, err := s.deps.PSP.Retrieve(ctx, name)
	switch code := retrytype.CodeOf(err); {
	case code == retrytype.CodeNotFound || code == retrytype.CodeInvalid || code == retrytype.CodePermanent:
		return nil
	case err != nil:
		return retrytype.Reject(
			retrytype.CodeUnavailable,
			"no payment in the database matches, and the charge lookup at the processor failed",
			err,
		)
	}
	installation, id, _ = retrytype.CutInstallation(charge.Reference)
	return s.searchID(ctx, installation, id, func(_ string, list ...payments.Payment) { found("charge", list...) })
}

// searchID finds a payment by its ID, the ID of one of its refunds, or an identifier derived from
// either, such as the reference stored at the processor. An identifier whose prefix names
// another installation (another database of this service) never matches, even if the ID is equal.
func (s *Server) searchID(
	ctx context.Context,
	installation retrytype.InstallationID,
	id string,
	found func(by string, list ...payments.Payment),
) error {
	id, _, _ = strings.Cut(id, ":") // drop a suffix, as in the event ID "pay_…:SUCCEEDED"
	by := "payment"
	if strings.HasPrefix(id, "ref_") {
		refund, err := s.reader.Refund(ctx, retrytype.ID(id))
		if errs.IsNotFound(err) {
			return nil
		}
		if err != nil {
			return err
		}
		by, id = "refund", string(refund.PaymentID)
	}

	p, err := s.reader.Payment(ctx, retrytype.ID(id), payments.AnyCaller)
	switch {
	case errs.IsNotFound(err):
		return nil
	case err == nil && (installation == "" || installation == p.Installation):
		found(by, p)
	}
	return err
}
