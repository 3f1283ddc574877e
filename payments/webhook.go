package payments

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/payments/internal/hops"
	"github.com/retryproof/retryproof/payments/psp"
	"github.com/retryproof/retryproof/retrytype"
)

// The results of handling a card processor's webhook, in addition to "applied", "duplicate" and
// "conflict" from retryproof.ReportResult. They are metric labels. All but webhookEarly (an error
// response) and WebhookOtherInstallation (204) also appear in the response body.
const (
	// webhookPending is the result if the charge, refund or dispute has no outcome to record yet.
	webhookPending = "pending"
	// webhookLate is the result if the event is consistent with an already final payment or refund.
	webhookLate = "late"
	// webhookUnknownPayment is the result if the payment or refund is not in the database and the
	// event is acknowledged anyway, because it is old or reports no final outcome.
	webhookUnknownPayment = "unknown_payment"
	// webhookEarly is the result if the payment or refund is not in the database yet, so the
	// processor must resend the event.
	webhookEarly = "early"
	// webhookOtherAccount is the result for another processor account or mode (test or live).
	webhookOtherAccount = "other_account"
	// WebhookOtherInstallation is the result if the event concerns no charge or refund made by this
	// installation.
	WebhookOtherInstallation = "other_installation"
)

// ApplyWebhook applies a webhook event with a valid signature to its payment or refund. It returns
// a result such as "applied" or "duplicate". After an error, the processor must resend the event.
func (s *System) ApplyWebhook(ctx context.Context, event psp.WebhookEvent) (string, error) {
	// The event comes from another processor account or mode. Its reference could match one of this
	// service's payments, by accident or on purpose, so it must not be applied.
	if event.Foreign {
		return webhookOtherAccount, nil
	}

	ctx, cancel := s.deps.Clock.WithTimeout(ctx, RecoveryTimeout)
	defer cancel()

	if event.Dispute.ID != "" || isExternal(event.Refund) {
		return s.adjustByWebhook(ctx, event)
	}

	// An event carries a charge or a refund, never both.
	op, reported := s.Charges, ChargeRecord(event.Charge)
	if reported.Reference == "" {
		op, reported = s.Refunds, RefundRecord(event.Refund)
	}
	installation, id, _ := retrytype.CutInstallation(reported.Reference)
	if installation != s.deps.DB.ID() || id == "" {
		return WebhookOtherInstallation, nil
	}

	report := retryproof.Report[string]{Source: "webhook", EventID: event.ID}
	result, err := op.Report(ctx, retrytype.ID(id), report, reported)
	if errs.IsNotFound(err) {
		result, err = op.rebuildByWebhook(ctx, event, reported)
	}
	if err != nil {
		return "", err
	}
	if result != webhookLate {
		s.hops.Count(retrytype.ID(id), hops.Webhook, result)
	}

	if reported.returned && result == string(retryproof.ReportApplied) {
		return result, nil // the refund's commit has booked the reversal
	}

	// The bank may have returned a refund that is recorded as successful. Check that after the
	// report, so that a success that committed concurrently is seen too.
	reversal, err := s.reversalOf(ctx, event.Refund)
	if reversal.PaymentID == "" {
		return result, err
	}
	return bookingResult(s.Book(ctx, reversal, "webhook "+event.ID))
}

// rebuildByWebhook handles a webhook about a payment or refund that is not in the database.
func (o *Operation) rebuildByWebhook(
	ctx context.Context,
	event psp.WebhookEvent,
	reported Record,
) (string, error) {
	rebuilt, err := o.Restorer.Rebuild(ctx, reported, "webhook")
	if err != nil {
		return "", err
	}
	if !rebuilt {
		return o.s.missingPayment(event, reported)
	}
	return string(retryproof.ReportApplied), nil
}

// adjustByWebhook records a webhook's dispute, or its refund made directly at the card processor.
// It returns the result to put in the HTTP response, such as "applied" or "duplicate".
func (s *System) adjustByWebhook(ctx context.Context, event psp.WebhookEvent) (_ string, err error) {
	var m Movement
	if event.Dispute.ID != "" {
		m, err = s.DisputeMovement(ctx, event.Dispute)
	} else {
		m, err = s.RefundMovement(ctx, event.Refund)
	}

	switch {
	case err != nil:
		return "", err
	case m.PaymentID == "" && len(m.Adjustments) == 0:
		return webhookPending, nil
	case m.PaymentID == "":
		return WebhookOtherInstallation, nil
	case len(m.Adjustments) == 0:
		return webhookLate, nil
	}

	booked, err := s.Book(ctx, m, "webhook "+event.ID)
	if errs.IsNotFound(err) {
		return s.missingPayment(event, m.charge)
	}
	return bookingResult(booked, err)
}

// bookingResult converts the return values of [System.Book] to a webhook's result. A mismatch is a
// conflict rather than an error, because a redelivery would not fix it.
func bookingResult(booked int, err error) (string, error) {
	switch {
	case errors.Is(err, ErrNotAdjustable):
		return string(retryproof.ReportConflict), nil
	case booked == 0:
		return string(retryproof.ReportDuplicate), err
	}
	return string(retryproof.ReportApplied), err
}

// earlyWebhookAge is the age up to which a webhook with the final outcome of a payment or refund
// that is not in the database gets an error response, so that the processor delivers it again.
// Older ones are acknowledged, because the processor could disable an endpoint that keeps failing.
const earlyWebhookAge = time.Hour

// missingPayment handles a webhook about a payment or refund that is not in the database and cannot
// be rebuilt from the card processor's record. If the event is recent and reports a final state, it
// returns an error so that the processor redelivers it. The event ID is not recorded, so a
// redelivery takes effect if the payment appears later.
func (s *System) missingPayment(event psp.WebhookEvent, r Record) (string, error) {
	if !r.State.Final() || s.deps.Clock.Now().Sub(event.At) >= earlyWebhookAge {
		return webhookUnknownPayment, nil
	}

	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", webhookEarly)
	return "", &retrytype.Error{
		Code:       retrytype.CodeUnavailable,
		Message:    "the payment or refund that this webhook reports is not in the database yet",
		RetryAfter: time.Minute,
	}
}

// Report updates the payment or refund id with the state that the card processor reported in a
// webhook or a query response. It returns a result such as "applied" or "duplicate". If
// report.EventID is set, it is stored in the same transaction, to deduplicate redeliveries.
func (o *Operation) Report(
	ctx context.Context,
	id retrytype.ID,
	report retryproof.Report[string],
	reported Record,
) (string, error) {
	stored, err := o.Runner.Get(ctx, id)
	if err != nil {
		return "", err
	}
	corrected, err := o.isCorrectedTo(ctx, stored, reported)
	if err != nil {
		return "", err
	}

	// Turn the processor's record into a reply or an error. Only an unfinished request may need
	// further steps at the processor. For a finished one, the record can only confirm or contradict.
	switch {
	case corrected:
		return webhookLate, nil
	// A key that was voided before its request arrived has no stored input to compare with. Report the
	// outcome unverified: any success conflicts with the void.
	case stored.State == retrytype.StateVoid:
		report.Reply, report.Err = reported.reply()
	case !stored.State.Final():
		report.Reply, report.Err = o.decide(ctx, stored.Input, reported)
		code := retrytype.CodeOf(report.Err)
		if code == retrytype.CodeUnavailable || code == retrytype.CodeMisconfigured {
			return "", report.Err
		}
	default:
		if expected, err := o.isExpectedChange(ctx, stored, reported); expected || err != nil {
			return webhookLate, err
		}
		report.Reply, report.Err = o.verify(stored.Input, reported)
	}

	// Read this first, because recording the outcome closes the challenge.
	wasChallenged, err := o.hasOpenChallenge(ctx, stored)
	if err != nil {
		return "", err
	}

	report.Checked = true // the reply was built above from the processor's own record
	result, err := o.Runner.Report(ctx, id, report)
	justSucceeded := result == retryproof.ReportApplied && report.Err == nil
	if justSucceeded && wasChallenged {
		// The challenge was counted as a decline in the buyer's rate limit.
		o.s.countPassed(stored.Input)
	}
	if justSucceeded && reported.returned {
		o.s.deps.Metrics.Add("retryproof_adjustments_total", 1, "type", EventRefundReversed)
	}
	switch {
	case result != retryproof.ReportIgnored:
		return string(result), err
	case reported.State.Final():
		return webhookLate, nil
	}
	return webhookPending, nil
}

// isExpectedChange reports whether the card processor's record r differs from the stored final
// outcome for a legitimate reason, and so needs no operator review. A refund can succeed and later
// fail at the processor, and a declined charge can stay open for another card.
func (o *Operation) isExpectedChange(
	ctx context.Context,
	stored retryproof.Record[Transfer],
	r Record,
) (bool, error) {
	// stored.Reference was escaped twice, by this service and then by the library. Undo the library's
	// escaping, so that it can be compared with r.Ref.
	ref, _ := retrytype.UnescapeID(stored.Reference)
	outcomeDiffers := r.State.Final() && r.State != stored.State
	switch {
	case ref != r.Ref || !outcomeDiffers:
		return false, nil
	case stored.Input.RefundID == "": // a charge
		return r.confirmable, nil
	case r.Code != "": // the refund has failed or was returned
		return true, nil
	}

	// r reports a successful refund that is not stored as one. Either the event is old and the refund
	// has failed since, or an operator has recorded the wrong outcome. The refund's current state tells
	// which: a failure code means that it has failed since, which is expected.
	current, err := o.retrieve(ctx, r.Ref)
	if err != nil {
		return false, errs.Unavailable("the card processor is unavailable", err)
	}
	return current.Code != "", nil
}

// HeaderVerifier is implemented by a card processor client ([PSP]) that can reject a webhook from
// its headers alone, so that the body is never read.
type HeaderVerifier interface {
	// VerifyHeader returns an error if the webhook's signature header cannot be valid at time now,
	// whatever the body. The error is the one that PSP.Webhook would return.
	VerifyHeader(header http.Header, now time.Time) error
}
