package httpapi

import (
	"context"
	"net/http"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/payments"
	"github.com/retryproof/retryproof/payments/internal/conv"
	"github.com/retryproof/retryproof/payments/internal/errs"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// route holds the steps in which the endpoints that create payments and refunds differ.
type route struct {
	// endpoint and caller scope the request's idempotency key.
	endpoint func(*http.Request) string
	caller   func(*http.Request) (string, error)
	decode   func(*http.Request, retrytype.Scope, []byte) (payments.Transfer, error)
	// describe tells a client that has reused a key how the first request ended, or returns "".
	describe func(context.Context, retrytype.ID) string
}

// serve returns a handler that runs the operation once per idempotency key. It responds with 201 for
// a success, 402 for a decline, 424 if the processor rejected the request, and 202 while the
// outcome is unknown.
func (s *Server) serve(op *payments.Operation, route route) http.Handler {
	keys := idempotency.New(s.client, idempotency.Config{
		Caller:  route.caller,
		Arrived: s.config.Arrived,
		MaxBody: s.config.MaxBody,
	})

	handler := idempotency.Serve(keys, op.Runner, route.decode, idempotency.WithEndpoint(route.endpoint))
	handler.Render = s.succeededResponse
	handler.Failed, handler.Pending, handler.Describe = failedResponse, s.pendingResponse, route.describe
	return handler
}

// succeededResponse returns 201 with the stored body, or 402 for a refund that has been returned
// since, because the buyer is then still owed the money.
func (s *Server) succeededResponse(t payments.Transfer, body []byte) idempotency.Response {
	if t.RefundID == "" {
		return response(t, http.StatusCreated, body)
	}
	ctx, cancel := s.deps.Clock.WithTimeout(context.Background(), responseReadTimeout)
	defer cancel()

	refund, err := s.reader.Refund(ctx, t.RefundID)
	if err != nil {
		problem := idempotency.ProblemOf(errs.Unavailable("the refund's current state cannot be read", err))
		unread := response(t, problem.Status, conv.JSON(problem))
		unread.Header.Set("Content-Type", idempotency.ProblemType)
		unread.Header.Set("Retry-After", "1")
		return unread
	}
	if refund.Reversed() {
		return response(t, http.StatusPaymentRequired, append(conv.JSON(refund.View()), '\n'))
	}
	return response(t, http.StatusCreated, body)
}

// response returns a response about t, with the URL at which a client can poll it.
func response(t payments.Transfer, status int, body []byte) idempotency.Response {
	location := "/payments/" + string(t.PaymentID)
	if t.RefundID != "" {
		location += "/refunds"
	}
	return idempotency.Response{
		Status: status,
		Header: http.Header{"Content-Type": jsonType, "Location": {location}, "Cache-Control": noStore},
		Body:   body,
	}
}

// CodeProcessorRejected is the error code in the response to a payment that the processor rejected
// as invalid. It is not a decline: the card was never tried.
const CodeProcessorRejected retrytype.Code = "processor-rejected"

// failedResponse returns the response for a failed payment or refund: 424 if the processor rejected
// a charge request as invalid, and otherwise 402.
func failedResponse(t payments.Transfer, failure *retryproof.Failure) idempotency.Response {
	if failure.Code != payments.FailureRejected {
		body := t.Result(payments.Outcome{State: retrytype.StateFailed, Code: failure.Code})
		return response(t, http.StatusPaymentRequired, body)
	}

	rejected := response(t, http.StatusFailedDependency, conv.JSON(idempotency.Problem{
		Type:   idempotency.ProblemBase + string(CodeProcessorRejected),
		Title:  "The card processor rejected the request",
		Status: http.StatusFailedDependency,
		Detail: "the card was neither charged nor declined " +
			"(the server's log has the reason and any field that the processor named; " +
			"correct the request, then use a new idempotency key)",
		Code:      CodeProcessorRejected,
		Operation: t.ID(),
	}))
	rejected.Header.Set("Content-Type", idempotency.ProblemType)
	return rejected
}

// responseReadTimeout limits the database read that brings a response up to date.
const responseReadTimeout = time.Second

// pendingResponse returns the 202 response for a payment or refund whose outcome is not yet known.
// It includes the client secret if a 3-D Secure challenge is open.
func (s *Server) pendingResponse(t payments.Transfer, _ retrytype.ID) idempotency.Response {
	body := t.Result(payments.Outcome{State: retrytype.StateUnknown})
	if t.RefundID == "" {
		ctx, cancel := s.deps.Clock.WithTimeout(context.Background(), responseReadTimeout)
		defer cancel()

		if p, _ := payments.PaymentsTable.Find(ctx, s.deps.DB, store.S(t.PaymentID)); p != nil && p.ClientSecret != "" {
			body = append(conv.JSON(currentOf(*p)), '\n')
		}
	}
	return response(t, http.StatusAccepted, body)
}
