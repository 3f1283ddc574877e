package payments

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/payments/psp"
)

// The results of handling a card processor's webhook, in addition to "applied", "duplicate" and
// "conflict" from retryproof.ReportResult. They are metric labels. All but webhookEarly (an error
// response) and webhookOtherInstallation (204) also appear in the response body.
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
	// webhookOtherInstallation is the result if the event concerns no charge or refund made by this
	// installation.
	webhookOtherInstallation = "other_installation"
)

// webhook serves POST /webhooks/psp, which receives the card processor's events and applies each
// once. Every valid event that was processed gets a 2xx response, because the processor would
// otherwise redeliver it for days.
func (s *System) webhook(r *http.Request) (any, error) {
	body, err := s.readWebhook(r)
	if err != nil {
		return nil, err
	}

	event, err := s.deps.PSP.Webhook(body, r.Header, s.deps.Clock.Now())
	if err == nil && event.ID == "" {
		err = invalid("the webhook event has no ID")
	}
	if err != nil {
		return nil, s.rejectWebhook(err)
	}

	result, err := s.routeWebhook(r.Context(), event)
	if err != nil {
		return nil, err
	}

	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", result)
	if result == webhookOtherInstallation {
		return noContent{}, nil
	}
	return map[string]string{"result": result}, nil
}

// rejectWebhook increments the metric for a webhook that failed verification and returns the error
// to respond with. If the webhook is correctly signed but malformed, it also logs err, because a
// genuine event from the card processor is being dropped.
func (s *System) rejectWebhook(err error) error {
	if retryproof.CodeOf(err) != retryproof.CodeInvalid {
		s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", "rejected")
		return invalid("the webhook signature is missing, invalid or expired")
	}

	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", "malformed")
	s.deps.Logger.Error("webhook has a valid signature but cannot be parsed", "error", err)
	return invalid("the webhook has a valid signature but cannot be parsed")
}

// routeWebhook applies a webhook event with a valid signature to its payment or refund. It returns
// the result to put in the HTTP response, such as "applied" or "duplicate".
func (s *System) routeWebhook(ctx context.Context, event psp.WebhookEvent) (string, error) {
	if event.Foreign { // its reference could match by accident or by intent, so it is not evidence
		return webhookOtherAccount, nil
	}

	ctx, cancel := s.deps.Clock.WithTimeout(ctx, recoveryTimeout)
	defer cancel()

	switch {
	case event.Dispute.ID != "":
		return s.adjustByWebhook(ctx, event, disputeMovement(event.Dispute))
	case isExternal(event.Refund):
		return s.adjustByWebhook(ctx, event, externalMovement(event.Refund))
	}

	op, reported := &s.charges, chargeRecord(event.Charge)
	if reported.reference == "" {
		op, reported = &s.refunds, refundRecord(event.Refund)
	}
	installation, id, _ := retryproof.CutInstallation(reported.reference)
	if installation != s.deps.DB.ID() || id == "" {
		return webhookOtherInstallation, nil
	}

	result, err := op.report(ctx, retryproof.ID(id), retryproof.Report[string]{Source: "webhook", EventID: event.ID}, reported)
	if isNotFound(err) {
		var rebuilt bool
		if rebuilt, err = op.rebuild(ctx, reported, "webhook"); rebuilt {
			result = string(retryproof.ReportApplied)
		} else if err == nil {
			result, err = s.missingPayment(event, reported)
		}
	}
	if err != nil {
		return "", err
	}
	s.countHop(retryproof.ID(id), hopWebhook, result)

	// This follows the report, so that it also sees a success that has raced with the report.
	payment, reversal, err := s.reversalOf(ctx, event.Refund)
	if len(reversal) == 0 {
		return result, err
	}
	return bookingResult(s.book(ctx, payment, movement{adjustments: reversal}, "webhook "+event.ID))
}

// adjustByWebhook records a webhook's dispute, or its refund made directly at the card processor.
// It returns the result to put in the HTTP response, such as "applied" or "duplicate".
func (s *System) adjustByWebhook(ctx context.Context, event psp.WebhookEvent, m movement) (string, error) {
	if len(m.adjustments) == 0 {
		return webhookPending, nil
	}
	id, charge, err := s.chargeOf(ctx, m)
	if id == "" {
		return webhookOtherInstallation, err
	}
	if m, err = s.withoutOwnRefund(ctx, id, m); err != nil || len(m.adjustments) == 0 {
		return webhookLate, err
	}

	booked, err := s.adjustCharge(ctx, id, charge, m, "webhook "+event.ID)
	if isNotFound(err) {
		return s.missingPayment(event, charge)
	}
	return bookingResult(booked, err)
}

func bookingResult(booked int, err error) (string, error) {
	switch {
	case errors.Is(err, errNotAdjustable):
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
func (s *System) missingPayment(event psp.WebhookEvent, r record) (string, error) {
	if !r.state.Final() || s.deps.Clock.Now().Sub(event.At) >= earlyWebhookAge {
		return webhookUnknownPayment, nil
	}

	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", webhookEarly)
	return "", &retryproof.Error{
		Code:       retryproof.CodeUnavailable,
		Message:    "the payment or refund that this webhook reports is not in the database yet",
		RetryAfter: time.Minute,
	}
}

// report updates the payment or refund id with the state that the card processor reported in a
// webhook or a query response. It returns a result such as "applied" or "duplicate". If
// report.EventID is set, it is stored in the same transaction, to deduplicate redeliveries.
func (o *operation) report(
	ctx context.Context,
	id retryproof.ID,
	report retryproof.Report[string],
	reported record,
) (string, error) {
	stored, err := o.runner.Get(ctx, id)
	if err != nil {
		return "", err
	}

	switch {
	case stored.State == retryproof.StateVoid: // it may have no input, and any success is a conflict
		report.Reply, report.Err = reported.reply()
	case !stored.State.Final():
		report.Reply, report.Err = o.decide(ctx, stored.Input, reported)
		if retryproof.CodeOf(report.Err) == retryproof.CodeUnavailable {
			return "", report.Err
		}
	default:
		if expected, err := o.isExpectedChange(ctx, stored, reported); expected || err != nil {
			return webhookLate, err
		}
		report.Reply, report.Err = o.verify(stored.Input, reported)
	}

	result, err := o.runner.Report(ctx, id, report)
	switch {
	case result != retryproof.ReportIgnored:
		return string(result), err
	case reported.state.Final():
		return webhookLate, nil
	}
	return webhookPending, nil
}

// isExpectedChange reports whether the card processor's record r differs from the stored final
// outcome for a legitimate reason, and so needs no operator review. A refund can succeed and later
// fail at the processor, and a declined charge can stay open for another card.
func (o *operation) isExpectedChange(ctx context.Context, stored retryproof.Record[transfer], r record) (bool, error) {
	ref, _ := retryproof.UnescapeID(stored.Reference) // the library escapes it a second time
	switch {
	case ref != r.ref || !r.state.Final() || r.state == stored.State:
		return false, nil
	case stored.Input.RefundID == "":
		return r.confirmable, nil
	case r.state == retryproof.StateFailed:
		return true, nil
	}

	// Either the event is old, or an operator has wrongly recorded a failure.
	current, err := o.refresh(ctx, stored.Input, r)
	if err != nil {
		return false, processorUnavailable(err)
	}
	return current.state == retryproof.StateFailed, nil
}

// HeaderVerifier is implemented by a card processor client ([PSP]) that can reject a webhook from
// its headers alone, so that the body is never read.
type HeaderVerifier interface {
	// VerifyHeader returns an error if the webhook's signature header cannot be valid at time now,
	// whatever the body. The error is the one that PSP.Webhook would return.
	VerifyHeader(header http.Header, now time.Time) error
}

// Limits on the memory used by the processor's webhooks, which are unauthenticated until the whole
// body is read. A body may have up to maxWebhookBytes. At most maxLargeWebhooks bodies of
// smallWebhookBytes or more are read concurrently, and further ones are rejected. Real events are
// far smaller.
const (
	maxWebhookBytes   = 1 << 20
	smallWebhookBytes = 32 << 10
	maxLargeWebhooks  = 16
)

// readWebhook reads a webhook's body before its signature is verified. It limits the body's size
// and the number of large bodies that are read concurrently. If the processor's client is a
// [HeaderVerifier], it first rejects a webhook whose signature header cannot be valid.
func (s *System) readWebhook(r *http.Request) ([]byte, error) {
	if v, ok := s.deps.PSP.(HeaderVerifier); ok {
		if err := v.VerifyHeader(r.Header, s.deps.Clock.Now()); err != nil {
			return nil, s.rejectWebhook(err)
		}
	}

	body, rest := new(bytes.Buffer), http.MaxBytesReader(nil, r.Body, maxWebhookBytes)
	body.Grow(int(min(max(r.ContentLength, 0), smallWebhookBytes)) + bytes.MinRead)
	_, err := io.CopyN(body, rest, smallWebhookBytes)
	if err == nil {
		defer s.largeWebhooks.Add(-1)
		if s.largeWebhooks.Add(1) > maxLargeWebhooks {
			return nil, &retryproof.Error{
				Outcome:    retryproof.NotDone,
				Code:       retryproof.CodeUnavailable,
				Message:    "too many webhooks with large bodies are being received concurrently; retry later",
				RetryAfter: time.Second,
			}
		}
		_, err = body.ReadFrom(rest)
	}

	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, retryproof.Reject(retryproof.CodeTooLarge, "the webhook body exceeds 1 MiB", nil)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, invalid("the webhook body is truncated or could not be read")
	}
	return body.Bytes(), nil
}
