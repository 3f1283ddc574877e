package client

import (
	"bytes"
	"encoding/json"
	"net/http"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/internal/httpx"
)

// disposition classifies a response by what the client does next: retry, keep the idempotency key
// for later, release the key, or record a success.
type disposition int

const (
	// dispositionKeep means that the response is not final, but an immediate retry would not help.
	// The call ends and the idempotency key is kept.
	dispositionKeep disposition = iota

	// dispositionRetry means that the request should be retried with the same key.
	dispositionRetry

	// dispositionRejected means that this attempt was rejected before it ran. The idempotency key
	// is released, unless another attempt may have taken effect.
	dispositionRejected

	// dispositionDeclined means that the request failed permanently. The idempotency key is
	// released if the server has stored the response, or if no other attempt may have taken effect.
	dispositionDeclined

	// dispositionDone means that the request succeeded.
	dispositionDone
)

// headerStripeReplayed marks a replayed response from Stripe.
const headerStripeReplayed = "Idempotent-Replayed"

// closesKey reports whether p shows that no request with its idempotency key has taken effect or
// ever will: the key was voided, or its first request failed.
func closesKey(p idempotency.Problem) bool {
	return p.Code == retryproof.CodeVoid || p.Code == retryproof.CodeKeyReused && p.FirstState == "FAILED"
}

// dispositionOf classifies resp by its status, headers, body and problem details p, following the
// table in the package documentation. strict is Config.Strict.
func dispositionOf(resp *http.Response, p idempotency.Problem, strict bool) disposition {
	status, final := resp.StatusCode, markedStored(resp.Header)
	switch {
	case status == http.StatusConflict:
		return conflictDisposition(resp, p)
	case status == http.StatusUnprocessableEntity && closesKey(p):
		return dispositionDeclined
	case status == http.StatusGone && p.Code == retryproof.CodeResultExpired:
		return dispositionDone // it succeeded, so a new key would run it again
	case status == http.StatusNetworkAuthenticationRequired:
		return dispositionKeep
	case status == http.StatusAccepted, status >= 500, status < 200:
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

func conflictDisposition(resp *http.Response, p idempotency.Problem) disposition {
	switch {
	case p.Code == retryproof.CodeInProgress:
		return dispositionRetry
	case p.Code == retryproof.CodeVoid, markedStored(resp.Header):
		return dispositionDeclined
	case p.Code == "" && resp.Header.Get("Retry-After") != "":
		return dispositionRetry
	}
	return dispositionKeep
}

// successDisposition classifies a 2xx response. The status alone does not prove success, because it
// may come from an intermediary, such as a captive portal or a gateway that has only queued the
// request.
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

	switch state {
	case "PROCESSING", "IN_PROGRESS", "PENDING", "UNKNOWN":
		return dispositionRetry
	case "SUCCEEDED":
		return dispositionDone
	}
	if strict {
		return dispositionRetry
	}
	return dispositionDone
}

// markedStored reports whether h identifies a final response that the server has stored.
func markedStored(h http.Header) bool {
	return h.Get(idempotency.HeaderReplayed) == "true" ||
		h.Get(idempotency.HeaderExpires) != "" ||
		h.Get(headerStripeReplayed) == "true"
}

// bodyState returns the "state" member of a JSON response without consuming the body. It reports
// false if the body is declared as JSON but is malformed or truncated.
func bodyState(resp *http.Response) (state string, readable bool) {
	empty := resp.Body == nil || resp.Body == http.NoBody
	if empty || len(httpx.Codings(resp.Header)) > 0 || !httpx.IsJSON(httpx.MediaType(resp.Header)) {
		return "", true
	}

	head, err := peek(resp, maxBufferedBytes)
	text := bytes.TrimPrefix(head, []byte("\ufeff"))
	if err != nil || len(head) < maxBufferedBytes && len(text) > 0 && !json.Valid(text) {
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
