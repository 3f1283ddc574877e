package idempotency

// This file handles idempotent routes inside a Middleware.

import (
	"context"
	"log/slog"
	"net/http"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency/internal/fingerprint"
)

// reportToOuter passes a route's outcome to a Middleware that wraps the same request.
//
// Without a final outcome, the outer key is released. This route's own record prevents duplicates, and
// a retry must be able to reach it.
func (x *exchange) reportToOuter() {
	switch {
	case x.keyless():
	case !x.final:
		x.setOuter(outcomeNotDone)
	case x.info.State == retryproof.StateFailed:
		x.setOuter(outcomeFailed)
	default:
		x.setOuter(outcomeSucceeded)
	}
}

// reject fails a request before anything has run.
func (x *exchange) reject(err error) {
	x.setOuter(outcomeNotDone)
	x.fail(err)
}

func (x *exchange) setOuter(result outcome) {
	outer := AttemptFrom(x.r.Context())
	if outer != nil && fingerprint.Endpoint(outer.request.r) == fingerprint.Endpoint(x.r) {
		outer.nested.Store(&result)
	}
}

// transactional is a route of Keys.Tx or Keys.TxMiddleware.
type transactional struct {
	http.Handler
	server  *server
	options *options
}

// transactionalMark is appended to the stored input of a request that reaches only a transactional
// route. It is stored because a deployment may change the route before the retry arrives.
const transactionalMark = " tx"

func (x *middlewareRequest) reachesOnlyTransaction() bool {
	next := x.next
	if mux, ok := next.(*http.ServeMux); ok {
		next, _ = mux.Handler(x.r)
	}

	route, _ := next.(transactional)
	return route.server == x.server && route.options.defaultScope() && x.options.defaultScope()
}

func (o *options) defaultScope() bool {
	return o.key == nil && !slices.Contains(o.given, "WithEndpoint")
}

// mayForward reports whether err is an unknown outcome that the inner route's own key can decide.
func (x *middlewareRequest) mayForward(err error) bool {
	if x.rec != nil || !x.pending(err) || !x.input.transactional() {
		return false
	}

	first, err := x.middleware.runner.Get(x.r.Context(), x.info.ID)
	if err != nil {
		return false
	}

	// The inner key must not expire before this request's deadline.
	limit := x.runtime.Retention - x.runtime.Timeout - x.runtime.ClockSkew
	same := first.Input.transactional() && first.Input.Fingerprint().Same(x.input.Fingerprint())
	return same && x.runtime.Clock.Now().Sub(first.CreatedAt) < limit
}

// forward lets the inner route run or replay the request, and records its outcome if that is final.
func (x *middlewareRequest) forward() {
	ctx := context.WithValue(x.r.Context(), middlewareRequestKey{}, x)

	report := retryproof.Report[storedResponse]{Source: "nested-route"}
	report.Reply, report.Err = x.middleware.call(ctx, "", x.input)
	if _, err := x.middleware.runner.Report(ctx, x.info.ID, report); err != nil {
		x.log(slog.LevelWarn, "cannot record the outcome of a nested route; the next retry will", err)
	}
	x.rec.deliver()
}
