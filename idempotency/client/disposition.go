package client

import (
	"bytes"
	"encoding/json"
	"net/http"

	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/retrytype"
)

// disposition classifies a response by what the client does next: retry, keep the idempotency key
// for later, give up the key because the request had no effect, or record a success.
type disposition int

const (
	// dispositionKeep means that the response, such as a 401, does not settle the request's
	// outcome, but an immediate retry would not help. The caller gets the response, and the
	// idempotency key is kept for a later retry.
	dispositionKeep disposition = iota

	// dispositionRetry classifies a response, such as a 503, after which the request should be
	// retried with the same key.
	dispositionRetry

	// dispositionRejected classifies a response that rejects this attempt before it ran. The next
	// send gets a new idempotency key, unless another attempt may have taken effect.
	dispositionRejected

	// dispositionDeclined classifies a response that reports a permanent failure. The next send
	// gets a new idempotency key if the server has stored the failure for replay, or if no other
	// attempt may have taken effect.
	dispositionDeclined

	// dispositionDone classifies a response that reports success.
	dispositionDone
)

// headerStripeReplayed is the header that Stripe sets to "true" on a replayed response.
const headerStripeReplayed = "Idempotent-Replayed"

// closesKey reports whether the error response p shows that no request with its idempotency key has
// taken effect or ever will: the server has voided (blocked) the key, or its first request failed.
func closesKey(p idempotency.Problem) bool {
	return p.Code == retrytype.CodeVoid || p.Code == retrytype.CodeKeyReused && p.FirstState == "FAILED"
}

// dispositionOf decides what the client does after resp, such as retry or record a success, from
// its status, headers, body and problem details p. It follows the table in the package
// documentation. If strict is set, a 2xx counts as a success only if its headers or body confirm
// it.
func dispositionOf(resp *http.Response, p idempotency.Problem, strict bool) disposition {
	status, final := resp.StatusCode, markedStored(resp.Header)
	switch {
	case status == http.StatusConflict:
		return conflictDisposition(resp, p)
	case status == http.StatusUnprocessableEntity && closesKey(p):
		return dispositionDeclined
	case status == http.StatusGone && p.Code == retrytype.CodeResultExpired:
		return dispositionDone // it succeeded, so a new key would run it again
	case status == http.StatusNetworkAuthenticationRequired:
		return dispositionKeep
	case status == http.StatusAccepted:
		return acceptedDisposition(resp)
	case status >= 500, status < 200:
		return dispositionRetry
	case status < 300:
		return successDisposition(resp, strict)
	case final && status < 400:
		return dispositionDone
	case final:
		return dispositionDeclined
	case status < 400: // the redirect may lead to a login page
		return dispositionKeep
	}

	switch status {
	case http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests:
		return dispositionRetry
	case http.StatusUnauthorized, http.StatusProxyAuthRequired, http.StatusMisdirectedRequest:
		return dispositionKeep
	case http.StatusPaymentRequired:
		return dispositionDeclined
	}
	return dispositionRejected
}

// conflictDisposition decides what follows a 409. The client retries while the first request is still
// running, and treats a voided key or a stored 409 as a permanent failure. A request that the
// resource's state does not allow has not run. Any other 409 settles nothing, so the key is kept.
func conflictDisposition(resp *http.Response, p idempotency.Problem) disposition {
	switch {
	case p.Code == retrytype.CodeInProgress:
		return dispositionRetry
	case p.Code == retrytype.CodeVoid, markedStored(resp.Header):
		return dispositionDeclined
	case p.Code == retrytype.CodeStateChanged:
		return dispositionRejected // if it were kept, a later resend could run it unexpectedly
	case p.Code == "" && resp.Header.Get("Retry-After") != "":
		return dispositionRetry
	}
	return dispositionKeep
}

// acceptedDisposition decides whether a 202 is final. A 202 that the server has stored is final, because
// a retry would only replay it. But some servers also mark a progress report as replayed, so the client
// still retries if the body has an unfinished state or is unreadable.
func acceptedDisposition(resp *http.Response) disposition {
	if !markedStored(resp.Header) {
		return dispositionRetry
	}
	if state, readable := bodyState(resp); !readable || unfinished(state) {
		return dispositionRetry
	}
	const strict = false // it makes no difference for a stored response
	return successDisposition(resp, strict)
}

func unfinished(state string) bool {
	return state == "PROCESSING" || state == "IN_PROGRESS" || state == "PENDING" || state == "UNKNOWN"
}

// successDisposition decides whether a 2xx response is a success, a failure or not final yet. The
// status alone does not prove success, because it may come from an intermediary, such as a captive
// portal or a gateway that has only queued the request.
func successDisposition(resp *http.Response, strict bool) disposition {
	state, readable := bodyState(resp)
	switch state {
	case "FAILED", "VOID", "DECLINED":
		return dispositionDeclined
	}
	if markedStored(resp.Header) {
		return dispositionDone
	}

	switch media := httpx.MediaType(resp.Header); {
	case media == "text/html", media == "application/xhtml+xml":
		return dispositionKeep
	case !readable:
		return dispositionRetry
	}

	switch {
	case unfinished(state):
		return dispositionRetry
	case state == "SUCCEEDED":
		return dispositionDone
	}
	if strict {
		return dispositionRetry
	}
	return dispositionDone
}

// markedStored reports whether the response headers h show that the server has stored this response
// as the final result for the idempotency key.
func markedStored(h http.Header) bool {
	return h.Get(idempotency.HeaderReplayed) == "true" ||
		h.Get(idempotency.HeaderExpires) != "" ||
		h.Get(headerStripeReplayed) == "true"
}

// bodyState returns the "state" member of a JSON response without consuming the body. The state is ""
// for a body that is empty, compressed or not JSON. readable is false only if the body is declared as
// JSON but is malformed or truncated.
func bodyState(resp *http.Response) (state string, readable bool) {
	empty := resp.Body == nil || resp.Body == http.NoBody
	if empty || len(httpx.Codings(resp.Header)) > 0 || !httpx.IsJSON(httpx.MediaType(resp.Header)) {
		return "", true
	}

	head, err := peek(resp, maxBufferedBytes)
	text := bytes.TrimPrefix(head, []byte("\ufeff")) // a byte order mark
	whole := len(head) < maxBufferedBytes            // the start of a longer body cannot be validated
	if err != nil || whole && len(text) > 0 && !json.Valid(text) {
		return "", false
	}
	return stateIn(text), true
}

// stateIn returns the "state" member of a JSON object. text may be only a prefix of the object.
func stateIn(text []byte) (state string) {
	d := json.NewDecoder(bytes.NewReader(text))
	if open, err := d.Token(); err != nil || open != json.Delim('{') {
		return ""
	}
	for d.More() {
		name, err := d.Token()
		var value any
		if err != nil || d.Decode(&value) != nil {
			return state
		}
		if name == "state" {
			state, _ = value.(string)
		}
	}
	return state
}
