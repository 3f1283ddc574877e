package idempotency

import (
	"encoding/json"
	"errors"
	"mime"
	"net/http"
	"strconv"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/internal/effect"
)

// ProblemBase precedes a code in the "type" of every problem document of this
// module. The URLs are stable names.
const ProblemBase = "https://github.com/retryproof/retryproof/blob/main/docs/reference/errors.md#"

// ProblemType is the media type of a problem document (RFC 9457).
const ProblemType = "application/problem+json"

// Problem is a problem document (RFC 9457) with some members of our own.
type Problem struct {
	// Type is ProblemBase + Code.
	Type string `json:"type"`
	// Title is the same words for every problem of the type.
	Title string `json:"title"`
	// Status is the HTTP status.
	Status int `json:"status"`
	// Detail says what is wrong with this request.
	Detail string `json:"detail,omitempty"`
	// Code is what programs branch on.
	Code retryproof.Code `json:"code"`
	// Effect names the effect, when there is one.
	Effect retryproof.ID `json:"effect,omitempty"`
	// FirstState is how the first request with the key ended, when another one under it is
	// refused: FAILED says that nothing was done and nothing will be under this key. It is not
	// called state, which would read like the outcome of the request that was refused.
	FirstState effect.State `json:"first_state,omitempty"`
	// Home is where to send the request instead, with the code other-region.
	Home string `json:"home,omitempty"`
	// RetryAfter is the Retry-After header again, in seconds; 0 says nothing.
	RetryAfter int `json:"retry_after,omitempty"`
}

// problemKind is what each code looks like over HTTP.
type problemKind struct {
	status int
	title  string
}

var problemKinds = map[retryproof.Code]problemKind{
	retryproof.CodeKeyMissing:    {400, "An Idempotency-Key header is required"},
	retryproof.CodeKeyMalformed:  {400, "The Idempotency-Key header is malformed"},
	retryproof.CodeInvalid:       {400, "The request is not valid"},
	retryproof.CodeUnauthorized:  {401, "The caller is not known"},
	retryproof.CodeForbidden:     {403, "The caller may not do this"},
	retryproof.CodeNotFound:      {404, "Not found"},
	retryproof.CodeInProgress:    {409, "The first request with this key is still in progress"},
	retryproof.CodeVoid:          {409, "The key was voided: it never ran and never will"},
	retryproof.CodeTooLarge:      {413, "The request body is too large"},
	retryproof.CodeKeyReused:     {422, "The key was used for a different request"},
	retryproof.CodeLimitExceeded: {422, "The amount exceeds what can be refunded"},
	retryproof.CodeStateChanged:  {409, "The current state does not allow this; nothing was changed"},
	retryproof.CodeOtherRegion:   {409, "The caller is at home in another Region"},
	retryproof.CodeRateLimited:   {429, "Too many requests"},
	retryproof.CodeTooLate:       {503, "The request arrived too long ago"},
	retryproof.CodeUnavailable:   {503, "Temporarily unavailable"},
	retryproof.CodeConflict:      {503, "The records are locked"},
	retryproof.CodeReadOnly:      {503, "The records are read-only"},
	retryproof.CodePermanent:     {500, "The request cannot be served"},
	retryproof.CodeUnknown:       {503, "It is not known whether the request took effect"},
}

// ProblemOf describes an error. An *retryproof.Error gives its code, its words
// and its RetryAfter; its cause stays inside, since causes name hosts and
// tables. Any other error is CodeUnknown. 503, 429 and "in progress" always carry
// a Retry-After.
func ProblemOf(err error) Problem {
	var e *retryproof.Error
	if !errors.As(err, &e) {
		e = &retryproof.Error{Code: retryproof.CodeUnknown}
	}
	code := e.Code
	if _, known := problemKinds[code]; !known {
		code = retryproof.CodeUnknown
	}
	k := problemKinds[code]
	p := Problem{Type: ProblemBase + string(code), Title: k.title, Status: k.status, Code: code, Detail: e.Message}
	if e.Hint != "" {
		p.Detail += " (" + e.Hint + ")"
	}
	if e.RetryAfter > 0 || k.status == http.StatusServiceUnavailable || k.status == http.StatusTooManyRequests || code == retryproof.CodeInProgress {
		p.RetryAfter = retryAfterSeconds(e.RetryAfter)
	}
	return p
}

// Write answers with the problem. It never marks the answer as a stored one, and
// forbids caches to keep it.
func (p Problem) Write(w http.ResponseWriter) {
	body, _ := json.Marshal(p) // strings and numbers only: it cannot fail
	h := w.Header()
	h.Set("Content-Type", ProblemType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Del("Content-Encoding")
	if p.RetryAfter > 0 {
		h.Set("Retry-After", strconv.Itoa(p.RetryAfter))
	}
	w.WriteHeader(p.Status)
	_, _ = w.Write(body) // the client is gone: nobody to tell
}

// ParseProblem reads a problem document. Members of the wrong type make it no
// problem document; unknown members are ignored (RFC 9457 §3.2).
func ParseProblem(body []byte) (Problem, bool) {
	var p Problem
	if json.Unmarshal(body, &p) != nil {
		return Problem{}, false
	}
	return p, p.Type != "" || p.Title != "" || p.Code != ""
}

func isProblem(h http.Header) bool {
	media, _, err := mime.ParseMediaType(h.Get("Content-Type"))
	return err == nil && media == ProblemType
}
