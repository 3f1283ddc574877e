package payments

import (
	"cmp"
	"context"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

type decodeFunc = func(*http.Request, retryproof.Scope, []byte) (transfer, error)

// serve returns a handler that runs the operation once per idempotency key. It responds with 201 for
// a success, 402 for a decline, 424 if the processor rejected the request, and 202 while the
// outcome is unknown.
func (o *operation) serve(
	caller func(*http.Request) (string, error),
	decode decodeFunc,
	opts ...idempotency.Option,
) http.Handler {
	keys := idempotency.New(o.s.client, idempotency.Config{
		Caller:  caller,
		Arrived: o.s.deps.Arrived,
		MaxBody: o.s.config.MaxBody,
	})

	return idempotency.Serve(keys, o.runner, idempotency.Route[transfer, []byte]{
		Decode: o.afterLookup(decode),
		Render: func(t transfer, body []byte) idempotency.Response {
			return t.response(http.StatusCreated, body)
		},
		Failed:   failedResponse,
		Pending:  o.s.pendingResponse,
		Describe: o.describeOutcome,
	}, opts...)
}

func (t transfer) response(status int, body []byte) idempotency.Response {
	return idempotency.Response{
		Status: status,
		Header: http.Header{"Content-Type": jsonType, "Location": {t.location()}, "Cache-Control": noStore},
		Body:   body,
	}
}

func (s charging) describeOutcome(ctx context.Context, id retryproof.ID) string {
	switch p, _ := s.reader.Payment(ctx, id, AnyCaller); p.State {
	case retryproof.StateSucceeded:
		return "the payment first sent with this idempotency key succeeded"
	case retryproof.StateFailed:
		if p.DeclineCode == failureRejected {
			return "the card processor rejected the first request with this idempotency key, and nothing was charged"
		}
		return "the payment first sent with this idempotency key was declined (" +
			cmp.Or(p.DeclineCode, "no reason given") + "), and nothing was charged"
	}
	return ""
}

func (s refunding) describeOutcome(ctx context.Context, id retryproof.ID) string {
	switch r, _ := s.reader.refund(ctx, id); r.State {
	case retryproof.StateSucceeded:
		return "the refund first sent with this idempotency key succeeded"
	case retryproof.StateFailed:
		return "the refund first sent with this idempotency key failed (" +
			cmp.Or(r.FailureCode, "no reason given") + "), and nothing was refunded"
	}
	return ""
}
