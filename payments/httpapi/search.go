package httpapi

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/admin"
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

	// Inexact reports that no identifier matched, so the payments in Found only contain the text.
	// Incomplete reports that this search for text has not read every record.
	Inexact    bool `json:"inexact,omitempty"`
	Incomplete bool `json:"incomplete,omitempty"`
}

type foundBody struct {
	operatorPayment
	// By is the kind of identifier that matched the search: payment, refund, order, key, buyer,
	// charge or text. It is empty without a search.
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

	switch {
	case name == "":
		result.add("", latest...)
	case after != "": // of the matches for q, only a buyer's payments have further pages
		result.add("buyer", latest...)
	default:
		err = s.search(ctx, name, latest, &result)
	}
	slices.SortStableFunc(result.Found, func(a, b foundBody) int { return b.CreatedAt.Compare(a.CreatedAt) })
	return result, err
}

// add adds payments to the result, once each. by is the kind of identifier that matched.
func (r *searchResult) add(by string, list ...payments.Payment) {
	for _, p := range list {
		if !slices.ContainsFunc(r.Found, func(f foundBody) bool { return f.ID == p.ID }) {
			r.Found = append(r.Found, foundBody{operatorPaymentOf(p), by})
		}
	}
}

// search adds the payments that match name, an identifier that an operator has entered. Clients choose
// order IDs and keys, so the form of name rules nothing out. ofBuyer holds the latest payments of the
// buyer with that name.
func (s *Server) search(ctx context.Context, name string, ofBuyer []payments.Payment, result *searchResult) error {
	// Try name as a payment or refund ID, with or without the installation's prefix.
	installation, id, _ := retrytype.CutInstallation(name)
	if err := s.searchID(ctx, installation, cmp.Or(id, name), result.add); err != nil {
		return err
	}

	// Try name as an order ID, as MERCHANT/ORDER, as an idempotency key and as a buyer.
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
		result.add(of.by, list...)
	}
	result.add("buyer", ofBuyer...)
	if len(result.Found) > 0 {
		return nil
	}

	if err := s.searchCharge(ctx, name, result); err != nil {
		return err
	}
	if len(result.Found) > 0 {
		return nil
	}
	return s.searchText(ctx, name, result)
}

// searchCharge adds the payment whose charge has the ID name. It queries the processor, which also has
// the charges whose response was lost.
func (s *Server) searchCharge(ctx context.Context, name string, result *searchResult) error {
	charge, err := s.deps.PSP.Retrieve(ctx, name)
	switch code := retrytype.CodeOf(err); {
	case code == retrytype.CodeNotFound || code == retrytype.CodeInvalid || code == retrytype.CodePermanent:
		return nil
	case err != nil:
		return retrytype.Reject(
			retrytype.CodeUnavailable,
			"no payment in the database matches exactly, and the charge lookup at the processor failed",
			err,
		)
	}

	installation, id, _ := retrytype.CutInstallation(charge.Reference)
	add := func(_ string, list ...payments.Payment) { result.add("charge", list...) }
	return s.searchID(ctx, installation, id, add)
}

// searchText adds the payments that the first page of the console's general search finds.
func (s *Server) searchText(ctx context.Context, text string, result *searchResult) error {
	page, err := admin.New(s.client).Search(ctx, admin.Filter{Contains: text, Limit: maxFound})
	if err != nil {
		return err
	}
	result.Inexact = true
	result.Incomplete = page.Next != ""

	add := func(_ string, list ...payments.Payment) { result.add("text", list...) }
	for _, request := range page.Items {
		if err := s.searchID(ctx, "", string(request.ID), add); err != nil {
			return err
		}
	}
	return nil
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
