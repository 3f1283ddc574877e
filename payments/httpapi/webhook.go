package httpapi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// webhook serves POST /webhooks/psp, which receives the card processor's events and applies each
// once. Every valid event that was processed gets a 2xx response, because the processor would
// otherwise redeliver it for days.
func (s *Server) webhook(r *http.Request) (any, error) {
	body, err := s.readWebhook(r)
	if err != nil {
		return nil, err
	}

	event, err := s.deps.PSP.Webhook(body, r.Header, s.deps.Clock.Now())
	if err == nil && event.ID == "" {
		err = errs.Invalid("the webhook event has no ID")
	}
	if err != nil {
		return nil, s.rejectWebhook(err)
	}

	if event.Foreign {
		s.logDroppedWebhook("other_account", fmt.Errorf("event %s is for another account or mode", event.ID))
	}

	result, err := s.system.ApplyWebhook(r.Context(), event)
	if err != nil {
		return nil, err
	}

	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", result)
	if result == payments.WebhookOtherInstallation {
		return noContent{}, nil
	}
	return map[string]string{"result": result}, nil
}

// logDroppedWebhook logs why a webhook was not applied. The log is rate-limited, because a wrong clock,
// secret or account causes every webhook to be dropped.
func (s *Server) logDroppedWebhook(result string, err error) {
	if s.webhookLog.allow(s.deps.Clock.Now()) {
		s.deps.Logger.Warn("processor webhook dropped (this log line is rate-limited)", "result", result, "error", err)
	}
}

// rejectWebhook counts and logs a webhook that failed verification, and returns the error to respond
// with. One that is correctly signed but malformed is always logged, because it is a genuine event.
func (s *Server) rejectWebhook(err error) error {
	if retrytype.CodeOf(err) != retrytype.CodeInvalid {
		s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", "rejected")
		s.logDroppedWebhook("rejected", err)
		return errs.Invalid("the webhook signature is missing, invalid or expired")
	}

	s.deps.Metrics.Add("retryproof_webhooks_total", 1, "result", "malformed")
	s.deps.Logger.Error("processor webhook dropped: it has a valid signature but cannot be parsed",
		"result", "malformed", "error", err)
	return errs.Invalid("the webhook has a valid signature but cannot be parsed")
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
// [payments.HeaderVerifier], it first rejects a webhook whose signature header cannot be valid.
func (s *Server) readWebhook(r *http.Request) ([]byte, error) {
	if v, ok := s.deps.PSP.(payments.HeaderVerifier); ok {
		if err := v.VerifyHeader(r.Header, s.deps.Clock.Now()); err != nil {
			return nil, s.rejectWebhook(err)
		}
	}

	// Grow the buffer as bytes arrive. Sizing it from Content-Length would let a sender use up memory
	// without sending any data.
	body, rest := new(bytes.Buffer), http.MaxBytesReader(nil, r.Body, maxWebhookBytes)
	_, err := io.CopyN(body, rest, smallWebhookBytes)

	// A small body ends the copy with io.EOF. Without an error, this is a large one.
	if err == nil {
		defer s.largeWebhooks.Add(-1)
		if s.largeWebhooks.Add(1) > maxLargeWebhooks {
			return nil, &retrytype.Error{
				Outcome:    retrytype.NotDone,
				Code:       retrytype.CodeUnavailable,
				Message:    "too many webhooks with large bodies are being received concurrently; retry later",
				RetryAfter: time.Second,
			}
		}
		_, err = body.ReadFrom(rest)
	}

	if _, tooLarge := errors.AsType[*http.MaxBytesError](err); tooLarge {
		return nil, retrytype.Reject(retrytype.CodeTooLarge, "the webhook body exceeds 1 MiB", nil)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, errs.Invalid("the webhook body is truncated or could not be read")
	}
	return body.Bytes(), nil
}
