package idempotency

import (
	"context"
	"errors"
	"net/http"
	"sync/atomic"

	"github.com/retryproof/retryproof"
)

// Attempt is one run of a handler under a [Middleware]. Its methods are safe for concurrent use.
type Attempt struct {
	// ID identifies the request, and is the same for all its attempts. It is empty for a request
	// without a key, which [OptionalKey] allows and which is not recorded.
	ID retryproof.ID

	// Rerun reports that the handler is running again for this key, so an earlier attempt may have
	// taken effect. That happens only if [External].RetryFor is set.
	Rerun bool

	key     string
	request *middlewareRequest
	outer   *Attempt // the attempt of another Middleware that wraps this one, if any

	// keyUsed reports that the handler has called DerivedKey. It and the following fields are
	// atomic because a handler can outlive its request, as under http.TimeoutHandler.
	keyUsed  atomic.Bool
	finished atomic.Bool
	reported atomic.Pointer[outcome] // the outcome that the handler passed to Report
	nested   atomic.Pointer[outcome] // the outcome of an idempotent route inside the handler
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
// response such as 400 then leaves the outcome unknown instead of releasing the key.
func (a *Attempt) DerivedKey() string {
	a.keyUsed.Store(true)
	return a.key
}

// Report states whether the request took effect, which the [Middleware] otherwise infers from the
// response status. err follows the convention of [retryproof.Operation].Call:
//
//	nil                     it succeeded; the response is stored
//	*retryproof.Failure     it failed permanently; the response is stored
//	retryproof.Reject(...)  nothing happened; the key is released, unless this is a rerun
//	anything else           the outcome is unknown
//
// If the handler writes no response, a rejection results in 503 and a failure in 422.
// The last call before the handler returns applies. On a nil Attempt, Report does nothing.
func (a *Attempt) Report(err error) {
	if a == nil {
		return
	}

	var result outcome
	switch retryproof.OutcomeOf(err) {
	case retryproof.Done:
		result = outcomeSucceeded
	case retryproof.NotDone:
		result = outcomeNotDone
		if errors.As(err, new(*retryproof.Failure)) {
			result = outcomeFailed
		}
	}
	a.reported.Store(&result)
}

// outcome returns the outcome of a handler that has returned: the one that it passed to Report,
// else that of a nested idempotent route, else the one inferred from its response.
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

// defaultStatus returns the status for a handler that returns without writing a response.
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
