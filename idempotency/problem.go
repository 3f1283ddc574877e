package idempotency

import (
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/retrytype"
)

// ProblemBase is the prefix of [Problem].Type. Followed by a code, it links to the error reference.
const ProblemBase = "https://github.com/retryproof/retryproof/blob/main/docs/reference/errors.md#"

// ProblemType is the media type of a [Problem].
const ProblemType = "application/problem+json"

// Problem is an error response in the problem details format (RFC 9457).
type Problem struct {
	Type   string         `json:"type"`             // documentation URL: ProblemBase followed by Code
	Title  string         `json:"title"`            // a short summary, the same for every problem with this Code
	Status int            `json:"status"`           // the HTTP status
	Detail string         `json:"detail,omitempty"` // what went wrong with this request
	Code   retrytype.Code `json:"code"`             // stable error code for clients to act on

	// Operation is the ID of the request that holds the idempotency key. Routes set it with the
	// codes "in-progress", "unknown" and "key-reused".
	Operation retrytype.ID `json:"operation,omitempty"`

	// FirstState is set with the code "key-reused" if the original request with the key has
	// finished. It is the final state of that request, not of the rejected one. FAILED means that
	// the original was rejected for good; a transactional handler's writes still commit with a 4xx.
	FirstState retrytype.State `json:"first_state,omitempty"`

	// Home is set when Code is "other-region", which means that another region of a multi-region
	// service handles this caller. It is the URL in that region at which to resend the request.
	Home string `json:"home,omitempty"`

	// RetryAfter is the value of the Retry-After header in seconds, or zero for none.
	RetryAfter int `json:"retry_after,omitempty"`
}

var problemKinds = map[retrytype.Code]struct {
	status int
	title  string
}{
	retrytype.CodeKeyMissing:    {400, "An idempotency key is required"},
	retrytype.CodeKeyMalformed:  {400, "The idempotency key is malformed"},
	retrytype.CodeInvalid:       {400, "The request is not valid"},
	retrytype.CodeUnauthorized:  {401, "Authentication is required"},
	retrytype.CodeFailed:        {422, "The operation failed"},
	retrytype.CodeForbidden:     {403, "Permission denied"},
	retrytype.CodeNotFound:      {404, "Not found"},
	retrytype.CodeInProgress:    {409, "The first request with this idempotency key is still in progress"},
	retrytype.CodeVoid:          {409, "The idempotency key was voided (canceled) and can no longer be used"},
	retrytype.CodeStateChanged:  {409, "The request is not allowed in the resource's current state"},
	retrytype.CodeOtherRegion:   {409, "The request must be sent to the caller's home region"},
	retrytype.CodeResultExpired: {410, "The request succeeded, but its result has expired"},
	retrytype.CodeTooLarge:      {413, "The request body is too large"},
	retrytype.CodeKeyReused:     {422, "The idempotency key was used for a different request"},
	retrytype.CodeLimitExceeded: {422, "The request exceeds a limit"},
	retrytype.CodeRateLimited:   {429, "Too many requests"},
	retrytype.CodePermanent:     {500, "Internal server error"},
	retrytype.CodeMisconfigured: {500, "The server is misconfigured"},
	retrytype.CodeTooLate:       {503, "The request timed out while waiting to run"},
	retrytype.CodeUnavailable:   {503, "Temporarily unavailable"},
	retrytype.CodeConflict:      {503, "The request conflicted with a concurrent transaction"},
	retrytype.CodeReadOnly:      {503, "The database is read-only"},
	retrytype.CodeUnknown:       {503, "The outcome of the request is not known yet"},
}

// ProblemOf converts an error to a Problem. It uses the code, message, hint and delay of a
// [retrytype.Error], but not its cause, which may reveal hosts or tables. Any other error has the
// code "unknown". RetryAfter is always set for 503, 429 and "in-progress".
func ProblemOf(err error) Problem {
	e, ok := errors.AsType[*retrytype.Error](err)
	if !ok {
		e = &retrytype.Error{}
	}
	if public := core.Misconfigured(err); public != nil {
		e = public
	}

	code := e.Code
	if _, known := problemKinds[code]; !known {
		code = retrytype.CodeUnknown
		if e.Code != "" && retrytype.OutcomeOf(err) == retrytype.NotDone { // the application's own code
			code = retrytype.CodeStateChanged
		}
	}

	kind := problemKinds[code]
	p := Problem{
		Type:   ProblemBase + string(code),
		Title:  kind.title,
		Status: kind.status,
		Detail: e.Message,
		Code:   code,
	}
	if e.Hint != "" {
		p.Detail += " (" + e.Hint + ")"
	}

	retryable := p.Status == http.StatusServiceUnavailable ||
		p.Status == http.StatusTooManyRequests ||
		code == retrytype.CodeInProgress
	if retryable || e.RetryAfter > 0 {
		// Round up, and never send 0, which would cause a retry storm.
		p.RetryAfter = max(int((e.RetryAfter+time.Second-1)/time.Second), 1)
	}
	return p
}

// Write sends the problem as a response that caches must not store.
func (p Problem) Write(w http.ResponseWriter) {
	body, _ := json.Marshal(p) // only strings and numbers

	h := w.Header()
	h.Set("Content-Type", ProblemType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	p.setHeaders(h)

	w.WriteHeader(p.Status)
	_, _ = w.Write(body) // fails only if the client has disconnected
}

// setHeaders sets the headers that do not depend on the body's format.
func (p Problem) setHeaders(h http.Header) {
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Del("Content-Encoding")
	if p.RetryAfter > 0 {
		h.Set("Retry-After", strconv.Itoa(p.RetryAfter))
	}
}

// ParseProblem decodes problem details, ignoring unknown members (RFC 9457 §3.2). It reports false
// if body is malformed or has no type, title or code.
func ParseProblem(body []byte) (Problem, bool) {
	var p Problem
	if json.Unmarshal(body, &p) != nil {
		return Problem{}, false
	}
	return p, p.Type != "" || p.Title != "" || p.Code != ""
}
