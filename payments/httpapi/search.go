package httpapi

import (
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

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
}

type foundBody struct {
	operatorPayment
	// By is the kind of identifier that matched the search: payment, refund, order, key, buyer or
	// charge.
	By string `json:"by"`
}

// searchPayments returns the payments that match the parameter q, newest first.
func (s *Server) searchPayments(ctx context.Context, query url.Values) (any, error) {
	result := searchResult{formatter{s.deps.Currencies}, []foundBody{}, maxFound}
	if !query.Has("q") {
		return result, nil // the empty form
	}

	name := strings.TrimSpace(query.Get("q"))
	if name == "" || len(name) > 3*maxFieldBytes {
		return nil, errs.Invalid("the query parameter q must be a payment ID, refund ID, order ID, MERCHANT/ORDER, " +
			"idempotency key, buyer or processor charge ID")
	}

	err := s.search(ctx, name, func(by string, list ...payments.Payment) {
		for _, p := range list {
			if !slices.ContainsFunc(result.Found, func(f foundBody) bool { return f.ID == p.ID }) {
				result.Found = append(result.Found, foundBody{operatorPaymentOf(p), by})
			}
		}
	})
	slices.SortStableFunc(result.Found, func(a, b foundBody) int { return b.CreatedAt.Compare(a.CreatedAt) })
	return result, err
}

// search calls found with the payments that match name, an identifier that an operator has entered.
// If none is in the database it queries the processor, which also has the charges whose response
// was lost.
func (s *Server) search(ctx context.Context, name string, found func(by string, list ...payments.Payment)) error {
	installation, id, _ := retrytype.CutInstallation(name)
	if strings.HasPrefix(name, "pay_") || strings.HasPrefix(name, "ref_") {
		id = name
	}
	if id != "" {
		return s.searchID(ctx, installation, id, found)
	}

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

	list, err := s.newest(ctx, name)
	found("buyer", list...)
	if err != nil || matched || len(list) > 0 {
		return err
	}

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
	id, _, _ = strings.Cut(id, ":")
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

// newest returns a buyer's most recent payments, up to maxFound. The database lists only in
// ascending order, so it widens the time range until it has enough.
func (s *Server) newest(ctx context.Context, buyer string) (last []payments.Payment, err error) {
	now := s.deps.Clock.Now()
	const day = 24 * time.Hour
	for _, back := range []time.Duration{time.Hour, day, 30 * day, 100 * 365 * day} {
		if len(last) == maxFound {
			break
		}
		last = last[:0]
		for q := (payments.Query{Caller: buyer, From: now.Add(-back), Limit: 500}); ; {
			page, err := s.reader.Payments(ctx, q)
			if err != nil {
				return nil, err
			}
			last = append(last, page...)
			last = last[max(0, len(last)-maxFound):]
			if len(page) < q.Limit {
				break
			}
			q.After = page[len(page)-1]
		}
	}
	return last, nil
}
