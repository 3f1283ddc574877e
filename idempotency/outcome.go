package idempotency

import (
	"net/http"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/httpx"
)

// outcome classifies a handler's response, and determines whether the response is stored and
// whether the request's idempotency key is released.
type outcome int

const (
	outcomeUnknown   outcome = iota // the handler may have taken effect; the key stays claimed
	outcomeNotDone                  // the handler had no effect; the key is released for a retry
	outcomeSucceeded                // the handler succeeded; its response is stored
	outcomeFailed                   // the handler failed permanently; its response is stored
)

// classify infers an outcome from the response, as documented on [Middleware]. sideEffect reports
// whether the handler may have called an external service.
//
// A 4xx about the request or the caller, such as 400 or 401, releases the idempotency key, so that
// a corrected request can run. A 4xx about the resource, such as 404 or 409, is final, so that one
// key never has two outcomes.
func classify(rec *recorder, sideEffect bool) outcome {
	switch rec.status {
	case http.StatusAccepted:
		return unknownIf(temporary(rec), outcomeSucceeded)

	case http.StatusNotModified:
		return outcomeSucceeded

	case http.StatusMultipleChoices, http.StatusMovedPermanently, http.StatusFound, http.StatusSeeOther:
		return unknownIf(!sideEffect, outcomeSucceeded) // it may lead to a login page

	case http.StatusPaymentRequired, http.StatusNotFound, http.StatusConflict, http.StatusGone,
		http.StatusPreconditionFailed, http.StatusRequestedRangeNotSatisfiable,
		http.StatusUnprocessableEntity, http.StatusLocked, http.StatusUnavailableForLegalReasons:
		return unknownIf(temporary(rec), outcomeFailed)

	case http.StatusFailedDependency: // the dependency may be the external call
		return unknownIf(sideEffect || temporary(rec), outcomeFailed)

	case http.StatusTemporaryRedirect, http.StatusPermanentRedirect, http.StatusBadRequest,
		http.StatusUnauthorized, http.StatusForbidden, http.StatusMethodNotAllowed,
		http.StatusNotAcceptable, http.StatusLengthRequired, http.StatusRequestEntityTooLarge,
		http.StatusRequestURITooLong, http.StatusUnsupportedMediaType, http.StatusExpectationFailed,
		http.StatusMisdirectedRequest, http.StatusTooEarly, http.StatusUpgradeRequired,
		http.StatusPreconditionRequired, http.StatusTooManyRequests,
		http.StatusRequestHeaderFieldsTooLarge:
		return unknownIf(sideEffect, outcomeNotDone)
	}

	// An unrecognized 2xx is equivalent to 200 (RFC 9110 §15).
	return unknownIf(rec.status/100 != 2, outcomeSucceeded)
}

// classifyRPCError is [classify] for a gRPC or Connect error. status stands for its code.
func classifyRPCError(status int, sideEffect bool) outcome {
	switch {
	case sideEffect, status >= http.StatusInternalServerError:
		return outcomeUnknown
	case status == http.StatusNotFound, status == http.StatusConflict:
		return outcomeFailed
	}
	return outcomeNotDone
}

func unknownIf(doubt bool, otherwise outcome) outcome {
	if doubt {
		return outcomeUnknown
	}
	return otherwise
}

// temporary reports whether a response is not final, because it asks the client to retry or describes
// another idempotency key. An upstream service may even be reporting that an earlier copy of this
// request is running or has succeeded.
func temporary(rec *recorder) bool {
	return rec.snapshot.Get("Retry-After") != "" || describesKey(rec)
}

// describesKey reports whether a handler's response is a problem such as "void" or "result-expired".
func describesKey(rec *recorder) bool {
	if httpx.MediaType(rec.snapshot) != ProblemType {
		return false
	}

	problem, _ := ParseProblem(rec.body)
	return core.DescribesKey(problem.Code)
}
