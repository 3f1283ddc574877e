package payments

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
)

// What an operator begins with: a name that somebody gave them.

// maxFound bounds what a search gives by each kind of name.
const maxFound = 50

// foundBody is a payment that has the name that was searched for.
type foundBody struct {
	paymentBody
	State     effect.State `json:"state"`
	Caller    string       `json:"caller"`
	CreatedAt time.Time    `json:"created_at"`
	// By is what the text is to the payment: payment, refund, order, key, buyer or charge.
	By string `json:"by"`
}

// searchPayments finds payments by any of their names, the newest first.
func (s *System) searchPayments(r *http.Request, _ string) (any, error) {
	name := strings.TrimSpace(r.URL.Query().Get("q"))
	if name == "" || len(name) > 3*MaxFieldBytes {
		return nil, invalid("?q= is the name of a payment: its id, or that of a refund, its order, MERCHANT/ORDER, its key, its buyer, or the processor's id of its charge")
	}
	found := []foundBody{}
	err := s.search(r.Context(), name, func(by string, list ...Payment) {
		for _, p := range list {
			if !slices.ContainsFunc(found, func(f foundBody) bool { return f.ID == p.ID }) {
				found = append(found, foundBody{bodyOf(p), p.State, p.Caller, p.CreatedAt, by})
			}
		}
	})
	slices.SortStableFunc(found, func(a, b foundBody) int { return b.CreatedAt.Compare(a.CreatedAt) })
	return map[string]any{"found": found, "limit": maxFound}, err
}

// search gives what has the name. Only what is found nowhere is asked about at the processor, which also
// knows the charges whose answer never came here.
func (s *System) search(ctx context.Context, name string, found func(by string, list ...Payment)) error {
	ledger, id, _ := retryproof.CutInstallation(name)
	if strings.HasPrefix(name, "pay_") || strings.HasPrefix(name, "ref_") {
		id = name
	}
	if id != "" {
		return s.searchID(ctx, ledger, id, found)
	}
	some := false
	merchant, order, _ := strings.Cut(name, "/")
	for _, of := range []struct {
		by string
		Query
	}{{"order", Query{OrderID: name}}, {"order", Query{MerchantID: merchant, OrderID: order}}, {"key", Query{Key: name}}} {
		if of.Limit = maxFound; of.OrderID == "" && of.Key == "" {
			continue
		}
		list, err := s.deps.Store.Ledger.Payments(ctx, of.Query)
		if err != nil {
			return err
		}
		found(of.by, list...)
		some = some || len(list) > 0
	}
	list, err := s.newest(ctx, name)
	found("buyer", list...)
	if err != nil || some || len(list) > 0 {
		return err
	}
	charge, err := s.deps.PSP.Retrieve(ctx, name)
	switch code := retryproof.CodeOf(err); {
	case code == retryproof.CodeNotFound || code == retryproof.CodeInvalid || code == retryproof.CodePermanent:
		return nil
	case err != nil:
		return retryproof.Reject(retryproof.CodeUnavailable, "nothing here has this name, and the processor cannot be asked whether a charge has it", err)
	}
	ledger, id, _ = retryproof.CutInstallation(charge.Reference)
	return s.searchID(ctx, ledger, id, func(_ string, list ...Payment) { found("charge", list...) })
}

// searchID finds a payment by its id or that of a refund, or by anything that is named after them. Another ledger
// with the same processor may have the same ids: what is named after it is not here.
func (s *System) searchID(ctx context.Context, ledger retryproof.InstallationID, id string, found func(by string, list ...Payment)) error {
	id, _, _ = strings.Cut(id, ":")
	by := "payment"
	if strings.HasPrefix(id, "ref_") {
		refund, there, err := s.refunds.get(ctx, retryproof.ID(id))
		if err != nil || !there {
			return err
		}
		by, id = "refund", string(refund.paymentID)
	}
	p, err := s.deps.Store.Ledger.Payment(ctx, retryproof.ID(id), AnyCaller)
	switch {
	case retryproof.CodeOf(err) == retryproof.CodeNotFound:
		return nil
	case err == nil && (ledger == "" || ledger == p.Installation):
		found(by, p)
	}
	return err
}

// newest are a buyer's last payments. Lists go forward only, so it looks back further until there are enough.
func (s *System) newest(ctx context.Context, buyer string) (last []Payment, err error) {
	now := s.deps.Clock.Now()
	for _, back := range []time.Duration{time.Hour, 24 * time.Hour, 30 * 24 * time.Hour, farFuture} {
		if len(last) == maxFound {
			break
		}
		last = last[:0]
		for q := (Query{Caller: buyer, From: now.Add(-back), Limit: pageOfRecords}); ; {
			page, err := s.deps.Store.Ledger.Payments(ctx, q)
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
