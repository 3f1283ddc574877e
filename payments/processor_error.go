package payments

import (
	"context"

	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
)

// FailureRejected is the failure code of a payment whose request the processor rejected as invalid.
// The failure is final, because the processor may have stored the rejection under the idempotency
// key and would replay it to every retry.
const FailureRejected = "processor_rejected"

// logProcessorError logs and counts an error response from the processor, whose text includes the
// processor's request ID. It ignores errors that only mean that there is no result yet, such as
// timeouts; recovery handles those and raises its own alerts.
func (s *System) logProcessorError(ctx context.Context, id retrytype.ID, err error) {
	switch code := retrytype.CodeOf(err); code {
	case retrytype.CodeInvalid, retrytype.CodePermanent, retrytype.CodeNotFound, retrytype.CodeKeyReused,
		retrytype.CodeUnauthorized, retrytype.CodeForbidden, retrytype.CodeRateLimited, retrytype.CodeUnknown:
		s.deps.Metrics.Add("retryproof_psp_errors_total", 1, "code", string(code))
		s.deps.Logger.ErrorContext(ctx, "card processor returned an error", "id", id, "error", err)
	}
}

// replayedRejection returns the error to log when the processor responds to a retry with the
// rejection that it stored for an earlier request with the same idempotency key.
func replayedRejection(code, requestID string) error {
	return errs.Invalid("the card processor replayed its earlier rejection for this idempotency key: code " +
		code + ", request " + requestID)
}
