package httpapi

// Advice is derived from the current records each time that it is shown, and is never stored. The pages
// of a payment, a refund and a conflict, and the command line, all get it from this file.

import (
	"context"
	"fmt"
	"net/url"
	"slices"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// advice is what an operator should do about a payment now.
type advice struct {
	Headline string `json:"headline"` // what to do, or that there is nothing to do
	Text     string `json:"text"`     // why, in one sentence
	Act      bool   `json:"act"`      // an operator has to act

	// URL is the page on which to act, relative to the console, and Label is the text of its link.
	URL   string `json:"url,omitempty"`
	Label string `json:"label,omitempty"`

	// Refund is the amount to refund from this payment. Send Shown with that refund, so that it is
	// rejected if the advice no longer holds.
	Refund int64  `json:"refund,omitempty"`
	Shown  string `json:"shown,omitempty"`
}

func nothingToDo(text string) advice { return advice{Headline: "Nothing to do.", Text: text} }

func paymentURL(id retrytype.ID) string { return "payment?id=" + url.QueryEscape(string(id)) }

func requestURL(id retrytype.ID) string { return "request?id=" + url.QueryEscape(string(id)) }

// advise returns the advice for the payment. The first case that applies decides.
func (d *paymentDetails) advise() advice {
	p := d.standing
	if d.unchecked {
		return advice{
			Headline: "Wait before you act.",
			Text:     "The database is being compared with the processor's records, so this payment may lack recent changes.",
		}
	}

	// A conflict other than a duplicate means that the records below cannot be trusted.
	if c := d.otherConflict(); c != nil {
		a := advice{Headline: "Review the conflict.", Text: reviewConflict, Act: true, URL: requestURL(c.ID), Label: "Open the conflict"}
		if c.ID == d.toKeep.ID {
			a.Headline = "Review the conflict of the order's other payment first."
			a.Text = "This looks like a duplicate, but the payment that would remain may not have charged the buyer."
		}
		return a
	}
	if !p.State.Final() {
		return d.adviseUnfinished()
	}
	for _, r := range d.Refunds {
		if !r.State.Final() && r.work.Next.NeedsOperator {
			return advice{
				Headline: r.work.Next.Verdict,
				Text: "The service cannot finish the refund of " + d.Money(r.Amount, r.Currency) +
					" by itself; do not start another until this one has an outcome.",
				Act:   true,
				URL:   requestURL(r.ID),
				Label: "Open the refund",
			}
		}
	}
	if len(p.Order) > 0 {
		return d.adviseOrder()
	}
	return d.adviseSingle()
}

const reviewConflict = "Compare the payment with the processor's dashboard, " +
	"agree any correction with the merchant, and then dismiss the conflict."

// adviseUnfinished returns the advice for a payment whose charge has no outcome.
func (d *paymentDetails) adviseUnfinished() advice {
	switch {
	case d.work.Next.NeedsOperator:
		return advice{
			Headline: d.work.Next.Verdict,
			Text: "The buyer may have been charged, and the service has not been able to find out; " +
				`to record a success, enter the processor's ID as the reply, such as "pi_…".`,
			Act:   true,
			URL:   requestURL(d.ID),
			Label: "Open the charge",
		}
	case d.standing.ClientSecret != "":
		return nothingToDo("The buyer has not been charged yet, and has to confirm the payment with their bank.")
	case d.Status == statusProcessing:
		return nothingToDo("The processor has not finished the charge yet, and the buyer should not pay again.")
	}
	return advice{
		Headline: "Nothing to do yet.",
		Text:     "The buyer may have been charged, and should not pay again while the service checks with the processor.",
		URL:      requestURL(d.ID),
		Label:    "See the checks",
	}
}

// adviseSingle returns the advice for the only payment of an order.
func (d *paymentDetails) adviseSingle() advice {
	p := d.standing
	charged := "The buyer was charged " + d.Money(p.Amount, p.Currency)
	failed := p.FailedRefund()

	switch {
	case p.State != retrytype.StateSucceeded:
		return nothingToDo("This payment has not charged the buyer, because " + whyNotCharged(p.Payment) + ".")
	case p.Disputed > 0:
		return advice{
			Headline: "Do not refund.",
			Text: "The buyer's bank has taken back " + d.Money(p.Disputed, p.Currency) +
				"; if the dispute is still open, the merchant can respond in the processor's dashboard.",
		}
	case failed != nil && p.RefundObstacle() != psp.NoObstacle:
		return d.adviseObstacle(*failed)
	case failed != nil:
		return d.adviseRefund(min(failed.Amount, p.Refundable()), "Refund again, if the buyer is still owed the money.",
			"The refund of "+d.Money(failed.Amount, p.Currency)+" failed because "+whyRefundFailed(*failed)+".")
	case d.RefundPending > 0:
		return nothingToDo(charged + ", and a refund of " + d.Money(d.RefundPending, p.Currency) +
			" is waiting for the processor to confirm it.")
	case d.Refunded > 0:
		return nothingToDo(charged + ", and has been refunded " + d.Money(d.Refunded, p.Currency) + ".")
	}
	return nothingToDo(charged + ", once.")
}

// adviseObstacle returns the advice after a refund has failed for a reason that another would meet too.
func (d *paymentDetails) adviseObstacle(failed payments.Refund) advice {
	why := "The refund of " + d.Money(failed.Amount, failed.Currency) + " failed because " + whyRefundFailed(failed)
	switch psp.ObstacleOf(failed.FailureCode) {
	case psp.ChargeDisputed:
		return advice{Headline: "Do not refund again.", Text: why + "; the merchant can respond in the processor's dashboard."}
	case psp.AlreadyRefunded:
		return advice{
			Headline: "Do not refund again.",
			Text:     why + "; that refund appears here after the processor's webhook or the next reconciliation.",
		}
	}
	return advice{
		Headline: "Ask the merchant to repay the buyer in another way, unless they already have.",
		Text:     why + ", and another would fail too.",
		Act:      true,
	}
}

// adviseRefund returns the advice to refund an amount. Its link has no amount: the page that it leads to
// derives the advice again, because the link may be followed much later.
func (d *paymentDetails) adviseRefund(amount int64, headline, text string) advice {
	return advice{
		Headline: headline,
		Text:     text,
		Act:      true,
		URL:      d.RefundURL + "&advised=true",
		Label:    "Refund " + d.Money(amount, d.Currency) + "…",
		Refund:   amount,
		Shown:    d.standing.Snapshot(),
	}
}

// adviseOrder returns the advice for a payment of an order that was paid several times.
func (d *paymentDetails) adviseOrder() advice {
	p := d.standing
	paid := "The order was paid " + times(len(p.Order))
	failed := p.FailedRefund()

	switch {
	case p.RefundDue() > 0 && failed != nil:
		return d.adviseRefund(p.RefundDue(), "Refund this duplicate again.",
			paid+", and this payment's last refund failed because "+whyRefundFailed(*failed)+".")
	case p.RefundDue() > 0:
		return d.adviseRefund(p.RefundDue(), "Refund this duplicate.", paid+", and another payment covers it.")
	case p.Undecided && p.IsDuplicate() && p.Refundable() > 0:
		return advice{
			Headline: "Ask the merchant which payment to keep.",
			Text:     paid + ", and no payment simply covers the others; refund or keep each once you know.",
			Act:      true,
		}
	case p.IsDuplicate() && p.Disputed == 0 && failed != nil:
		return d.adviseObstacle(*failed)
	}

	// This payment needs no refund, but another may.
	var a advice
	switch {
	case p.Kept:
		a = advice{Headline: "Keep this payment.", Text: paid + ", and an operator has decided that this one needs no refund"}
	case p.Keep == p.ID && failed != nil:
		a = advice{
			Headline: "Keep this payment.",
			Text:     paid + ", and this one now covers it, so repeat its failed refund only if the order itself is to be refunded",
		}
	case p.Keep == p.ID:
		a = advice{Headline: "Keep this payment.", Text: paid + ", and this one covers it"}
	case p.Disputed > 0:
		a = advice{Headline: "Do not refund this payment.", Text: paid + ", and the buyer has disputed this charge"}
	case d.RefundPending > 0:
		a = advice{Headline: "Do not refund this payment again.", Text: paid + ", and this one's refund is pending"}
	default:
		a = advice{Headline: "This payment is refunded.", Text: paid}
	}

	due := slices.DeleteFunc(slices.Clone(d.Order), func(o operatorPayment) bool { return o.ID == p.ID || o.Status != statusRefundDue })
	switch {
	case len(due) > 1:
		a.Text += fmt.Sprintf("; %d other payments are still to be refunded.", len(due))
		a.Act, a.URL, a.Label = true, paymentURL(due[0].ID), "Open the first"
	case len(due) == 1:
		a.Text += "; another payment is still to be refunded."
		a.Act, a.URL, a.Label = true, paymentURL(due[0].ID), "Open that payment"
	case d.orderSettled():
		a.Headline = "Nothing to refund."
		a.Text += "; " + d.chargesLeft() + "."
		if d.work.Conflict != nil {
			a.Text += " Its conflict can be dismissed."
			a.URL, a.Label = requestURL(d.ID), "Open the conflict"
		}
	default:
		a.Text += "."
	}
	return a
}

// orderSettled reports whether no duplicate of the order remains, and no refund can still fail.
func (d *paymentDetails) orderSettled() bool {
	return !slices.ContainsFunc(d.Order, func(o operatorPayment) bool {
		return o.Duplicate && (o.Refundable > 0 || o.RefundPending > 0)
	})
}

func (d *paymentDetails) chargesLeft() string {
	left := slices.DeleteFunc(slices.Clone(d.Order), func(o operatorPayment) bool { return o.Refundable == 0 })
	switch len(left) {
	case 0:
		return "no charge remains"
	case 1:
		return fmt.Sprintf("one charge of %s remains", d.Money(left[0].Refundable, left[0].Currency))
	}
	return fmt.Sprintf("%d charges remain, by an operator's decision", len(left))
}

// adviseConflict implements admin.Config.Advise.
func (s *Server) adviseConflict(ctx context.Context, c admin.Conflict) (admin.Advice, error) {
	d, err := s.paymentDetails(ctx, string(c.ID))
	if errs.IsNotFound(err) {
		if !isPaymentOrRefund(c.ID) {
			return admin.Advice{}, nil
		}
		return admin.Advice{Text: "Check whether the database was restored from a backup or copied, and stop any copy."}, nil
	}
	if err != nil {
		return admin.Advice{}, err
	}

	result := admin.Advice{URL: paymentURL(d.ID), Label: "Open the payment"}
	switch {
	case d.unchecked:
		result.Text = d.Advice.Headline + " " + d.Advice.Text
	case !payments.IsDuplicateOrder(c.Detail):
		result.Text = reviewConflict
	case d.Advice.Refund > 0:
		// The text may be read much later, as in a terminal, so it must not suggest an unchecked refund.
		result.Text = "Refund this duplicate from its page in the console, which checks the order again."
	case !d.Advice.Act && d.orderSettled():
		result.Text = "Nothing is left to refund, so dismiss the conflict."
		result.Settled = true
	default:
		result.Text = d.Advice.Headline + " " + d.Advice.Text
	}
	return result, nil
}

// maxConflictsChecked keeps [Server.refundsDue] cheap, because an open overview calls it every 5 seconds.
const maxConflictsChecked = 20

// refundsDue adds to the overview the duplicates that have an open conflict and are still to be refunded.
func (s *Server) refundsDue(ctx context.Context) ([]admin.Item, error) {
	conflicts, err := admin.New(s.client).Conflicts(ctx, admin.Filter{Limit: maxConflictsChecked})
	if err != nil {
		return nil, err
	}

	due := 0
	standings := s.reader.Standings()
	for _, c := range conflicts.Items {
		if !payments.IsDuplicateOrder(c.Detail) {
			continue
		}
		p, err := s.reader.Payment(ctx, c.ID, payments.AnyCaller)
		if errs.IsNotFound(err) {
			continue
		}
		if err != nil {
			return nil, err
		}
		standing, err := standings.Of(ctx, p)
		if err != nil {
			return nil, err
		}
		if settledStatus(standing) == statusRefundDue {
			due++
		}
	}
	if due == 0 {
		return nil, nil
	}

	title := fmt.Sprint("Duplicate payments to refund: ", due)
	if conflicts.Next != "" {
		title += " or more"
	}
	return []admin.Item{{
		Title:  title,
		URL:    "payments?status=" + string(statusRefundDue),
		Status: statusRefundDue.Label(),
		Tone:   statusRefundDue.Tone(),
		Detail: "An order was paid more than once. Each of these payments is also listed as a conflict.",
	}}, nil
}
