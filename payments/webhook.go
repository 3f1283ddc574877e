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

// The results of a webhook in addition to "applied", "duplicate" and "conflict", which are those of
// retryproof.ReportResult. They appear in the response and as metric labels.
const (
	webhookPending           = "pending"            // the event has no final outcome
	webhookLate              = "late"               // the same outcome was already recorded
	webhookUnknownPayment    = "unknown_payment"    // the database has no such payment or refund
	webhookOtherAccount      = "other_account"      // another processor account, or test versus live mode
	webhookOtherInstallation = "other_installation" // its reference does not belong to this database
)

// webhook serves POST /webhooks/psp. Each event is applied once. Every valid event that was
// processed gets a 2xx response, or the processor would redeliver it for days.
func (s *System) webhook(r *http.Request) (any, error) {
	body, err := s.readWebhook(r)
	if err != nil {
		return nil, err
	}

	event, err := s.deps.PSP.Webhook(body, r.Header, s.deps.Clock.Now())
	if err == nil && event.ID == "" {
		err = invalid("the event has no ID")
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

// rejectWebhook counts a webhook that failed verification and returns its error. A signed but
// malformed one is also logged, because real information is being lost.
func (s *System) rejectWebhook(err error) error {
	if retryproof.CodeOf(err) != retryproof.CodeInvalid {
		s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", "rejected")
		return invalid("the webhook signature is missing, invalid or expired")
	}

	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", "malformed")
	s.deps.Logger.Error("webhook has a valid signature but cannot be parsed", "error", err)
	return invalid("the webhook has a valid signature but cannot be parsed")
}

// routeWebhook passes a verified event to its payment or refund and returns the result.
func (s *System) routeWebhook(ctx context.Context, event psp.WebhookEvent) (string, error) {
	if event.Foreign { // its reference could match by accident or by intent, so it is not evidence
		return webhookOtherAccount, nil
	}

	op, reported := &s.charges, chargeRecord(event.Charge)
	if reported.reference == "" {
		op, reported = &s.refunds, refundRecord(event.Refund)
	}
	installation, id, _ := retryproof.CutInstallation(reported.reference)
	if installation != s.deps.DB.ID() || id == "" {
		return webhookOtherInstallation, nil
	}

	result, err := op.applyWebhook(ctx, retryproof.ID(id), event.ID, reported)
	if isNotFound(err) {
		// The event ID is not recorded, so a redelivery still applies if the payment appears later.
		var rebuilt bool
		result = webhookUnknownPayment
		if rebuilt, err = op.rebuild(ctx, reported, "webhook"); rebuilt {
			result = string(retryproof.ReportApplied)
		}
	}
	if err == nil {
		s.countHop(retryproof.ID(id), hopWebhook, result)
	}
	return result, err
}

// applyWebhook records the event ID and applies the reported outcome in one transaction.
func (o *operation) applyWebhook(
	ctx context.Context,
	id retryproof.ID,
	eventID string,
	reported record,
) (string, error) {
	result, err := o.report(ctx, id, retryproof.Report[string]{Source: "webhook", EventID: eventID}, reported)
	switch {
	case result != retryproof.ReportIgnored:
		return string(result), err
	case reported.state.Final():
		return webhookLate, nil
	}
	return webhookPending, nil
}

// report completes a report with the processor's record and applies it, or returns CodeNotFound.
func (o *operation) report(
	ctx context.Context,
	id retryproof.ID,
	report retryproof.Report[string],
	reported record,
) (retryproof.ReportResult, error) {
	stored, err := o.runner.Get(ctx, id)
	if err != nil {
		return "", err
	}

	if stored.State == retryproof.StateVoid { // it may have no input, and any success is a conflict
		report.Reply, report.Err = reported.reply()
	} else {
		report.Reply, report.Err = o.verify(stored.Input, reported)
	}
	return o.runner.Report(ctx, id, report)
}

// HeaderVerifier is implemented by a [PSP] that can reject a webhook from its headers alone, so that
// the body is never read.
type HeaderVerifier interface {
	// VerifyHeader returns an error, as Webhook would, if no payload could make the signature valid
	// at the given time.
	VerifyHeader(header http.Header, now time.Time) error
}

// The endpoint is unauthenticated until the body is verified, so its memory must be limited. Real
// events are far smaller than smallWebhookBytes and are not subject to maxLargeWebhooks.
const (
	maxWebhookBytes   = 1 << 20
	smallWebhookBytes = 32 << 10
	maxLargeWebhooks  = 16
)

// readWebhook reads an unverified body within those limits.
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
				Message:    "too many concurrent large webhooks",
				RetryAfter: time.Second,
			}
		}
		_, err = body.ReadFrom(rest)
	}

	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, retryproof.Reject(retryproof.CodeTooLarge, "the webhook body exceeds 1 MiB", nil)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, invalid("the webhook body is truncated")
	}
	return body.Bytes(), nil
}
