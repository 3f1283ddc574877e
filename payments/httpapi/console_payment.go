package httpapi

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/restore"
	"github.com/retryproof/retryproof/retrytype"
)

// paymentDetails is the data of the console's page "payment".
type paymentDetails struct {
	formatter
	operatorPayment
	Advice advice `json:"advice"`

	// Order lists the payments of an order that was paid several times, including this one.
	Order []operatorPayment `json:"order_payments,omitempty"`

	Attempts    []admin.Evidence      `json:"attempts,omitempty"`
	Evidence    []admin.Evidence      `json:"evidence"`
	Refunds     []operatorRefund      `json:"refunds"`
	Adjustments []payments.Adjustment `json:"adjustments"`
	Hops        []Hop                 `json:"hops,omitempty"`

	Timeline  []timelineEntry `json:"-"`
	RefundURL string          `json:"-"`

	work      admin.Request
	toKeep    admin.Request // the charge that would remain after the refund that is due, if there is one
	unchecked bool          // the database awaits its check for lost commits
}

type operatorRefund struct {
	payments.RefundView
	State     retrytype.State  `json:"state"`
	Caller    string           `json:"caller"`
	RefundID  string           `json:"refund_id,omitempty"`
	CreatedAt time.Time        `json:"created_at"`
	Attempts  []admin.Evidence `json:"attempts,omitempty"`
	Evidence  []admin.Evidence `json:"evidence"`

	row  payments.Refund
	work admin.Request
}

// workOf returns the library's record of a charge or a refund.
func (s *Server) workOf(ctx context.Context, id retrytype.ID) (admin.Request, error) {
	request, err := admin.New(s.client).Request(ctx, id)
	if errs.IsNotFound(err) { // the payment never reached the processor, and has just been deleted
		return admin.Request{}, nil
	}
	return request, err
}

// splitAttempts separates the attempts in a record's history from the rest.
func splitAttempts(r admin.Request) (attempts, evidence []admin.Evidence) {
	for _, e := range r.Evidence {
		if e.Kind == "attempt" {
			attempts = append(attempts, e)
		} else {
			evidence = append(evidence, e)
		}
	}
	return attempts, evidence
}

// otherConflict returns an open conflict that is not only about a duplicate, or nil. It looks at the charge,
// at its refunds, and at the charge that the order would keep.
func (d *paymentDetails) otherConflict() *admin.Conflict {
	for _, charge := range []admin.Request{d.work, d.toKeep} {
		if doubtsCharge(charge) {
			return charge.Conflict
		}
	}
	for _, r := range d.Refunds {
		if r.work.Conflict != nil {
			return r.work.Conflict
		}
	}
	return nil
}

// doubtsCharge reports whether a charge has an open conflict for any reason other than being a duplicate.
// A conflict has only its latest detail, so the earlier ones come from the charge's history.
func doubtsCharge(charge admin.Request) bool {
	c := charge.Conflict
	if c == nil {
		return false
	}
	return !payments.IsDuplicateOrder(c.Detail) || slices.ContainsFunc(charge.Evidence, func(e admin.Evidence) bool {
		unreviewed := e.Kind == "conflict" && !e.At.Before(c.At)
		return unreviewed && !payments.IsDuplicateOrder(e.Detail)
	})
}

func isPaymentOrRefund(id retrytype.ID) bool {
	return strings.HasPrefix(string(id), "pay_") || strings.HasPrefix(string(id), "ref_")
}

// loadPayment serves the console's page "payment".
func (s *Server) loadPayment(ctx context.Context, query url.Values) (any, error) {
	d, err := s.paymentDetails(ctx, query.Get("id"))
	if err != nil {
		return nil, err
	}
	if d.Hops, err = s.hops(ctx, d.standing.Payment); err != nil {
		return nil, err
	}
	if d.Timeline, err = s.timeline(ctx, d); err != nil {
		return nil, err
	}
	return d, nil
}

// paymentDetails returns the records of the payment that id names, directly or by one of its refunds,
// with the advice that follows from them. It leaves Hops and Timeline unset.
func (s *Server) paymentDetails(ctx context.Context, id string) (*paymentDetails, error) {
	var p payments.Payment
	keep := func(_ string, found ...payments.Payment) { p = found[0] } // an ID matches one payment at most
	if err := s.searchID(ctx, "", id, keep); err != nil {
		return nil, err
	}
	if p.ID == "" {
		return nil, payments.ErrPaymentNotFound
	}

	// The payments of the order share one read, so that they agree on which to keep.
	standings := s.reader.Standings()
	view, err := s.viewOf(ctx, standings, p)
	if err != nil {
		return nil, err
	}
	d := &paymentDetails{formatter: s.formatter(), operatorPayment: view, Adjustments: view.standing.Adjustments}
	for _, h := range view.standing.Order {
		other, err := s.viewOf(ctx, standings, h.Payment)
		if err != nil {
			return nil, err
		}
		d.Order = append(d.Order, other)
	}

	if d.work, err = s.workOf(ctx, p.ID); err != nil {
		return nil, err
	}
	if view.standing.RefundDue() > 0 {
		if d.toKeep, err = s.workOf(ctx, view.standing.Keep); err != nil {
			return nil, err
		}
	}
	d.Attempts, d.Evidence = splitAttempts(d.work)
	for _, r := range view.standing.Refunds {
		work, err := s.workOf(ctx, r.ID)
		if err != nil {
			return nil, err
		}
		attempts, evidence := splitAttempts(work)
		d.Refunds = append(d.Refunds, operatorRefund{
			RefundView: r.View(),
			State:      r.State,
			Caller:     r.Caller,
			RefundID:   r.RefundID,
			CreatedAt:  r.CreatedAt,
			Attempts:   attempts,
			Evidence:   evidence,
			row:        r,
			work:       work,
		})
	}

	// A key belongs to one operator and one payment, so the time makes it unique.
	key := fmt.Sprint("console-", s.deps.Clock.Now().UnixMicro())
	d.RefundURL = "refund?" + url.Values{"id": {string(p.ID)}, "key": {key}}.Encode()
	d.unchecked = restore.Checked(ctx, s.client) != nil
	d.Advice = d.advise()
	return d, nil
}

// Reference returns the ID under which the processor's dashboard finds the charge.
func (d *paymentDetails) Reference() string { return d.standing.Key() }
