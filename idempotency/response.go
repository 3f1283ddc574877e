package idempotency

import (
	"cmp"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/retrytype"
)

// Response is a complete HTTP response.
type Response struct {
	Status int // HTTP status; zero selects a default that depends on the use, such as 200 for a success
	Header http.Header
	Body   []byte
}

// orStatus returns r with its Status set to status if it was zero.
func (r Response) orStatus(status int) Response {
	r.Status = cmp.Or(r.Status, status)
	return r
}

// jsonResponse returns a response whose body is value as JSON. value must be encodable, because
// errors are ignored.
func jsonResponse(status int, value any) Response {
	body, _ := json.Marshal(value)
	return Response{
		Status: status,
		Header: http.Header{"Content-Type": {"application/json"}},
		Body:   append(body, '\n'),
	}
}

// summary is a JSON body with a request's ID and state. A status check returns it, and it replaces
// a response body that is not available.
type summary struct {
	// Operation is not called "id", which a client would take for the ID of the created resource.
	Operation retrytype.ID    `json:"operation"`
	State     retrytype.State `json:"state"`
	Body      string          `json:"body,omitempty"`
}

// bodyNotKept is the value of the Idempotency-Body header on a replayed response whose original
// body is unavailable.
const bodyNotKept = "not-kept"

// bodyHeaders lists the headers that describe a response body. They are removed when a summary
// replaces the body.
var bodyHeaders = []string{
	"Accept-Ranges", "Content-Digest", "Content-Disposition", "Content-Encoding",
	"Content-Language", "Content-Location", "Content-Md5", "Content-Range", "Content-Type",
	"Digest", "Etag", "Last-Modified", "Repr-Digest",
}

// summarized returns r with its body replaced by a JSON summary of the request's ID and state.
func (r Response) summarized(id retrytype.ID, state retrytype.State) Response {
	out := jsonResponse(r.Status, summary{Operation: id, State: state, Body: bodyNotKept})
	maps.Copy(out.Header, httpx.Without(r.Header, bodyHeaders...))
	out.Header.Set(HeaderBody, bodyNotKept)
	return out
}

// negotiate decompresses r's body, to at most limit bytes, if the request's Accept-Encoding does
// not allow its Content-Encoding. It reports false if decompression is necessary but not possible.
func (r Response) negotiate(request http.Header, limit int) (Response, bool) {
	codings := httpx.Codings(r.Header)
	if len(r.Body) == 0 || httpx.AcceptsAll(request, codings) {
		return r, true
	}

	body := r.Body
	for _, coding := range slices.Backward(codings) {
		plain, err := httpx.Decompress(body, coding, int64(limit))
		if errors.Is(err, httpx.ErrCannotDecompress) {
			return r, false
		}
		if plain == nil {
			return r, true // the handler mislabeled the body; replay it unchanged
		}
		body = plain // a truncated stream yields a short body, as it did for the first client
	}

	// This is a different representation: digests no longer match and a strong ETag becomes weak.
	h := httpx.Without(r.Header, "Content-Digest", "Content-Encoding", "Content-Md5", "Digest", "Repr-Digest")
	if tag := h.Get("Etag"); tag != "" && !strings.HasPrefix(tag, "W/") {
		h.Set("Etag", "W/"+tag)
	}
	if !httpx.ContainsFold(httpx.List(h, "Vary"), "Accept-Encoding") {
		h.Add("Vary", "Accept-Encoding")
	}
	return Response{Status: r.Status, Header: h, Body: body}, true
}

// bodyAllowed reports whether a response with this status may have a body (RFC 9110 §6.4.1).
func bodyAllowed(status int) bool {
	return status >= 200 && status != http.StatusNoContent && status != http.StatusNotModified
}
