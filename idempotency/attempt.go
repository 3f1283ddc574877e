package idempotency

import (
	"context"
	"net/http"
	"sync/atomic"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/core"
)

// Attempt is one run of an HTTP handler that an idempotency [Middleware] wraps. A retried request
// can have several. Its methods are safe for concurrent use.
type Attempt struct {
	// ID identifies the request, and is the same for all its attempts. It is empty if the request
	// has no idempotency key (see [OptionalKey]). Such a request is not recorded.
	ID retryproof.ID

	// Rerun reports that the handler is running again for this key, so an earlier attempt may have
	// taken effect. That happens only if [External].RetryFor allows a retry after an unknown
	// outcome.
	Rerun bool

	key     string
	request *middlewareRequest
	outer   *Attempt // the attempt of another Middleware that wraps this one, if any

	// keyUsed reports that the handler has called DerivedKey to get an idempotency key for an
	// external service, and so may have called that service. It and the following fields are atomic
	// because a handler can outlive its request, as under http.TimeoutHandler.
	keyUsed  atomic.Bool
	finished atomic.Bool
	reported atomic.Pointer[outcome] // whether the request took effect, if the handler called Report
	nested   atomic.Pointer[outcome] // whether a nested idempotent handler, if any, took effect
}

type attemptKey struct{}

// AttemptFrom returns the [Attempt] that a [Middleware] has stored in a request's context. It
// returns nil outside a Middleware, and for GET, HEAD, OPTIONS and TRACE.
func AttemptFrom(ctx context.Context) *Attempt {
	a, _ := ctx.Value(attemptKey{}).(*Attempt)
	return a
}

// DerivedKey returns the idempotency key to send to an external service. It is the same for every
// attempt of the request. For several calls, append a different suffix for each.
//
// Once DerivedKey has been called, the middleware assumes that an external call was made. A
// response such as 400 then leaves the outcome unknown instead of freeing the client's idempotency
// key for reuse, unless [External].TrustRejections is set.
func (a *Attempt) DerivedKey() string {
	a.keyUsed.Store(true)
	return a.key
}

// Report states whether the request took effect, which the [Middleware] otherwise infers from the
// response status. err follows the convention of [retryproof.Operation].Call:
//
//	nil                     it succeeded; the response is stored
//	*retryproof.Failure     it failed permanently; the response is stored
//	retryproof.NoEffect(e)  nothing happened; the key is released, unless this is a rerun
//	anything else           the outcome is unknown
//
// If the handler writes no response, a rejection results in 503 and a failure in 422.
// The last call before the handler returns applies. On a nil Attempt, Report does nothing.
func (a *Attempt) Report(err error) {
	if a == nil {
		return
	}

	var result outcome
	switch {
	case err == nil:
		result = outcomeSucceeded
	case core.IsStated[*retryproof.Failure](err):
		result = outcomeFailed
	case core.IsStated[*core.NoEffect](err):
		result = outcomeNotDone
	}
	a.reported.Store(&result)
}

// outcome determines whether the request took effect, once its handler has returned. It uses the
// first available of: the outcome that the handler passed to Report, the outcome of a nested
// idempotent handler, and the response in rec.
func (a *Attempt) outcome(rec *recorder, trustRejections bool) outcome {
	if reported := a.reported.Load(); reported != nil {
		return *reported
	}

	sideEffect := a.Rerun || a.keyUsed.Load()
	if nested := a.nested.Load(); nested != nil {
		return unknownIf(sideEffect && !nested.final(), *nested)
	}

	trusted := trustRejections && !a.Rerun && rec.status >= http.StatusTemporaryRedirect
	return classify(rec, sideEffect && !trusted)
}

// defaultStatus returns the HTTP status for a handler that returns without writing a response: 503
// if it reported that nothing happened, 422 if it reported a failure, and otherwise 200.
func (a *Attempt) defaultStatus() int {
	switch reported := a.reported.Load(); {
	case reported == nil:
	case *reported == outcomeNotDone:
		return http.StatusServiceUnavailable
	case *reported == outcomeFailed:
		return http.StatusUnprocessableEntity
	}
	return http.StatusOK
}
