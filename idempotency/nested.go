package idempotency

// This file handles idempotent routes inside a Middleware.

import (
	"context"
	"log/slog"
	"net/http"
	"slices"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency/internal/fingerprint"
	"github.com/retryproof/retryproof/retrytype"
)

// reportToOuter passes this route's outcome to a Middleware that wraps the same request, if any.
//
// If the outcome is not final, the Middleware releases its idempotency key, so that a retry can
// reach this route again. This route's own record of the key prevents duplicates.
func (x *exchange) reportToOuter() {
	switch {
	case x.keyless():
	case !x.final:
		x.setOuter(outcomeNotDone)
	case x.info.State == retrytype.StateFailed:
		x.setOuter(outcomeFailed)
	default:
		x.setOuter(outcomeSucceeded)
	}
}

// reject sends err to the client for a request that has not run, and makes an enclosing Middleware
// release its idempotency key.
func (x *exchange) reject(err error) {
	x.setOuter(outcomeNotDone)
	x.fail(err)
}

func (x *exchange) setOuter(result outcome) {
	outer := attemptFrom(x.r.Context())
	if outer != nil && fingerprint.Endpoint(outer.request.r) == fingerprint.Endpoint(x.r) {
		outer.nested.Store(&result)
	}
}

// transactional is the type of the handlers that Keys.Tx and Keys.TxMiddleware return. It lets an
// enclosing Middleware recognize them.
type transactional struct {
	http.Handler
	server  *server
	options *options
}

// transactionalMark is the suffix that a Middleware adds to a request's stored fingerprint if the
// request leads directly to a Keys.Tx or Keys.TxMiddleware route, which is safe to retry after a
// crash. This fact is stored because a deployment may change the route before the retry arrives.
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

// mayForward reports whether a retry may be passed to the inner handler although err reports that
// the first attempt's outcome is unknown. That is safe if both attempts lead to a transactional
// route (Keys.Tx or Keys.TxMiddleware), which deduplicates by its own record of the key.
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

// forward passes a retry to the Keys.Tx or Keys.TxMiddleware route that the Middleware wraps, which
// runs it or replays its stored response. If the outcome is final, forward also stores it in the
// Middleware's own record of the idempotency key.
func (x *middlewareRequest) forward() {
	ctx := context.WithValue(x.r.Context(), middlewareRequestKey{}, x)

	report := retryproof.Report[storedResponse]{Source: "nested-route"}
	report.Reply, report.Err = x.middleware.call(ctx, "", x.input)
	if _, err := x.middleware.runner.Report(ctx, x.info.ID, report); err != nil {
		x.log(slog.LevelWarn, "the outer idempotency middleware cannot record the outcome of the route that it wraps; "+
			"the client's next retry will record it", err)
	}
	x.rec.deliver()
}
