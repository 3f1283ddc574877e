package payments

import (
	"context"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

// failureRejected is the failure code of a payment whose request the processor rejected as invalid.
// The failure is final, because the processor may have stored the rejection under the idempotency
// key and would replay it to every retry.
const failureRejected = "processor_rejected"

// CodeProcessorRejected is the error code in the response to a payment that the processor rejected
// as invalid. It is not a decline: the card was never tried.
const CodeProcessorRejected retryproof.Code = "processor-rejected"

// failedResponse returns the response for a failed payment or refund: 424 if the processor rejected
// a charge request as invalid, and otherwise 402.
func failedResponse(t transfer, failure *retryproof.Failure) idempotency.Response {
	if failure.Code != failureRejected {
		body := t.responseBody(outcome{state: retryproof.StateFailed, code: failure.Code})
		return t.response(http.StatusPaymentRequired, body)
	}

	response := t.response(http.StatusFailedDependency, jsonOf(idempotency.Problem{
		Type:   idempotency.ProblemBase + string(CodeProcessorRejected),
		Title:  "The card processor rejected the request",
		Status: http.StatusFailedDependency,
		Detail: "the card was neither charged nor declined " +
			"(check the payment method and customer IDs, then use a new idempotency key; " +
			"the server's log has the reason)",
		Code:      CodeProcessorRejected,
		Operation: t.id(),
	}))
	response.Header.Set("Content-Type", idempotency.ProblemType)
	return response
}

// logProcessorError logs and counts an error response from the processor, whose text includes the
// processor's request ID. It ignores errors that only mean that there is no result yet, such as
// timeouts; recovery handles those and raises its own alerts.
func (s *System) logProcessorError(ctx context.Context, id retryproof.ID, err error) {
	switch code := retryproof.CodeOf(err); code {
	case retryproof.CodeInvalid, retryproof.CodePermanent, retryproof.CodeNotFound, retryproof.CodeKeyReused,
		retryproof.CodeUnauthorized, retryproof.CodeForbidden, retryproof.CodeRateLimited, retryproof.CodeUnknown:
		s.deps.Metrics.Add("retryproof_psp_errors_total", 1, "code", string(code))
		s.deps.Logger.ErrorContext(ctx, "card processor returned an error", "id", id, "error", err)
	}
}

// replayedRejection returns the error to log when the processor responds to a retry with the
// rejection that it stored for an earlier request with the same idempotency key.
func replayedRejection(code, requestID string) error {
	return invalid("the card processor replayed its earlier rejection for this idempotency key: code " +
		code + ", request " + requestID)
}
