package httpapi

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/admin"
	"github.com/retryproof/retryproof/patterns/notify"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/hops"
	"github.com/retryproof/retryproof/retrytype"
)

// timelineEntry is one event on the console's page "payment".
type timelineEntry struct {
	At     time.Time
	Title  string
	Tone   admin.Tone
	Detail string
	Code   string // the processor's ID or failure code
	URL    string

	// Open marks what has not happened yet. It has no time, and comes last.
	Open bool
}

// timeline returns what has happened to the payment, oldest first.
func (s *Server) timeline(ctx context.Context, d *paymentDetails) ([]timelineEntry, error) {
	entries := d.chargeEntries()
	succeeded := []retrytype.ID{d.ID}
	for _, r := range d.Refunds {
		entries = append(entries, d.refundEntries(r)...)
		if r.State == retrytype.StateSucceeded {
			succeeded = append(succeeded, r.ID)
		}
	}
	for _, a := range d.Adjustments {
		entries = append(entries, d.adjustmentEntry(a))
	}

	for _, w := range d.ShopWebhooks {
		if w.Delivered() { // the others have a notice
			at := cmp.Or(w.work.FinishedAt, w.work.CreatedAt)
			entries = append(entries, timelineEntry{At: at, Title: "Shop notified of " + w.Type, URL: requestURL(w.Job)})
		}
	}

	for _, id := range succeeded {
		notification, err := s.reader.Notification(ctx, d.Caller, id.Sub("SUCCEEDED"))
		if err != nil {
			return nil, err
		}
		if notification != nil {
			entries = append(entries, notificationEntry(*notification, id == d.ID))
		}
	}

	slices.SortStableFunc(entries, func(a, b timelineEntry) int {
		switch {
		case a.Open == b.Open:
			return a.At.Compare(b.At)
		case a.Open:
			return 1
		}
		return -1
	})
	return entries, nil
}

func (d *paymentDetails) chargeEntries() []timelineEntry {
	var entries []timelineEntry
	if d.Amount > 0 { // otherwise the key was voided before its request arrived
		entries = append(entries, timelineEntry{At: d.CreatedAt, Title: "Payment requested", Detail: "By " + d.Caller + "."})
	}
	entries = append(entries, evidenceEntries("Charge", d.work)...)

	switch {
	case !d.State.Final():
		entries = append(entries, timelineEntry{Title: "Waiting for the charge's outcome", URL: requestURL(d.ID), Open: true})
	case d.State == retrytype.StateSucceeded:
		entries = append(entries, timelineEntry{
			At:     d.UpdatedAt,
			Title:  "Charged " + d.Money(d.Amount, d.Currency),
			Tone:   admin.Good,
			Detail: d.credit(),
		})
	default:
		entries = append(entries, timelineEntry{
			At:     d.UpdatedAt,
			Title:  "Not charged",
			Tone:   admin.Bad,
			Detail: capitalized(whyNotCharged(d.standing.Payment)) + ".",
			Code:   d.standing.DeclineCode,
		})
	}

	api := d.hop(hops.API)
	if retries := api.Counts["retries served"]; retries > 0 && api.LastAt != nil {
		entries = append(entries, timelineEntry{
			At:     *api.LastAt,
			Title:  "Request retried " + times(int(retries)),
			Detail: "A retry with the same idempotency key makes no further charge.",
		})
	}
	return entries
}

func (d *paymentDetails) refundEntries(r operatorRefund) []timelineEntry {
	title := "Refund of " + d.Money(r.Amount, r.Currency)
	entries := []timelineEntry{{At: r.CreatedAt, Title: title + " requested", Detail: "By " + r.Caller + "."}}
	entries = append(entries, evidenceEntries("Refund", r.work)...)

	outcome := timelineEntry{At: r.row.UpdatedAt, URL: requestURL(r.ID)}
	switch {
	case !r.State.Final():
		outcome.Title, outcome.Tone, outcome.Open = title+" is pending", admin.Info, true
		outcome.Detail = "The processor has not confirmed it yet."
	case r.State == retrytype.StateSucceeded:
		outcome.Title, outcome.Tone, outcome.Code = title+" completed", admin.Good, r.RefundID
		if r.row.Reversed() { // the row has the time of the return, which is an adjustment
			outcome.At = cmp.Or(r.work.FinishedAt, r.CreatedAt)
		}
	default:
		outcome.Title, outcome.Tone, outcome.Code = title+" failed", admin.Bad, r.FailureCode
		outcome.Detail = capitalized(whyRefundFailed(r.row)) + "."
	}
	return append(entries, outcome)
}

// evidenceEntries returns the attempts at a charge or refund, and what operators and webhooks have added.
// The attempts' errors are left to the page of the work, because they are written for engineers.
func evidenceEntries(subject string, w admin.Request) []timelineEntry {
	var entries []timelineEntry
	attempts, evidence := splitAttempts(w)
	attempts = slices.DeleteFunc(attempts, func(e admin.Evidence) bool { return !e.Failed })
	if len(attempts) > 0 {
		entry := timelineEntry{At: attempts[0].At, Title: subject + " sent to the processor", URL: requestURL(w.ID)}
		entry.Detail = "The first attempt got no final response."
		if n := len(attempts); n > 1 {
			last := attempts[n-1].At.UTC().Format("Jan 2, 15:04:05 UTC")
			entry.Detail = "Several attempts got no final response, up to " + last + "."
		}
		entries = append(entries, entry)
	}

	for _, e := range evidence {
		entry := timelineEntry{At: e.At, Title: "Action by " + e.Actor, Detail: e.Detail}
		switch {
		case e.Kind == "alert":
			entry = timelineEntry{At: e.At, Title: "Operators alerted", Tone: admin.Warning}
		case e.Kind == "conflict":
			entry.Title, entry.Tone = "Conflict opened", admin.Warning
		case e.Kind == "resolution" && strings.HasPrefix(e.Actor, payments.OperatorPrefix):
			entry.Title = "Outcome recorded by " + e.Actor
		case e.Kind == "resolution" && w.Reference == "": // it may have expired without a call
			entry = timelineEntry{At: e.At, Title: "Outcome recorded by the service"}
		case e.Kind == "resolution":
			entry = timelineEntry{At: e.At, Title: "Outcome confirmed with the processor"}
		}
		entries = append(entries, entry)
	}
	return entries
}

func (d *paymentDetails) adjustmentEntry(a payments.Adjustment) timelineEntry {
	amount := d.Money(max(a.Amount, -a.Amount), a.Currency)
	entry := timelineEntry{At: a.CreatedAt, Code: a.Ref}
	if a.Reason != "" {
		entry.Detail = "Reason: " + inWords(a.Reason) + "."
	}

	switch a.Type {
	case payments.EventDisputed:
		entry.Title, entry.Tone = amount+" disputed by the buyer", admin.Warning
	case payments.EventDisputeReversed:
		entry.Title, entry.Detail = "Disputed "+amount+" returned to the merchant", ""
	case payments.EventRefundedExternally:
		entry.Title, entry.Tone = amount+" refunded in the processor's dashboard", admin.Good
	case payments.EventRefundReversed:
		entry.Title, entry.Tone = "Refund of "+amount+" returned by the bank", admin.Bad
	default:
		entry.Title, entry.Tone = "Credit of "+amount+" taken back from the merchant", admin.Bad
	}
	return entry
}

func notificationEntry(n notify.Status, ofPayment bool) timelineEntry {
	subject := "refund"
	if ofPayment {
		subject = "payment"
	}

	switch n.State {
	case notify.Sent:
		return timelineEntry{At: n.UpdatedAt, Title: "Buyer notified of the " + subject}
	case notify.Rejected:
		return timelineEntry{At: n.UpdatedAt, Title: "Buyer not notified of the " + subject, Detail: n.Reason}
	}
	return timelineEntry{Title: "Notifying the buyer of the " + subject, Detail: n.Reason, Open: true}
}

func (d *paymentDetails) hop(name string) Hop {
	for _, h := range d.Hops {
		if h.Hop == name {
			return h
		}
	}
	return Hop{}
}

// credit reports whether a successful payment has reached the merchant's balance.
func (d *paymentDetails) credit() string {
	if d.hop(hops.Worker).Counts["credits"] > 0 {
		return "The merchant has been credited."
	}
	return "The merchant has not been credited yet."
}
