package proxy

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/server"
)

// methodField is the parameter with which an HTML form, which can only POST, names another method.
const methodField = "_method"

// routeOf returns the route of a request. If a POST matches no route, routeOf looks for a method
// override in its body, headers or query, such as _method=DELETE, and matches that method instead. The
// upstream may handle such a POST as it would a DELETE, so it must be deduplicated like one.
func (p *Proxy) routeOf(r *http.Request) (match, bool) {
	routes := p.config.routes
	path := rawPath(r)
	m, matched := findRoute(routes, r.Method, path)
	if matched || !strings.EqualFold(r.Method, http.MethodPost) {
		return m, matched
	}

	// Look for an override only if some route has this path. Uploads to other paths are streamed, so
	// their bodies must not be read here.
	parts := splitPath(path)
	pathHasRoute := slices.ContainsFunc(routes, func(candidate *route) bool {
		_, ok := candidate.bind(parts)
		return ok
	})
	if !pathHasRoute {
		return match{}, false
	}

	method := cmp.Or(
		methodInBody(r, int64(p.config.Limits.RequestBytes)),
		r.Header.Get("X-Http-Method-Override"),
		r.Header.Get("X-Http-Method"),
		r.Header.Get("X-Method-Override"),
		r.URL.Query().Get(methodField),
	)
	return findRoute(routes, method, path)
}

// methodInBody returns the methodField in the first limit bytes of a form or JSON body, or "".
func methodInBody(r *http.Request, limit int64) string {
	mediaType, params, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))

	switch {
	case mediaType == "" || mediaType == "application/x-www-form-urlencoded":
		form, _ := url.ParseQuery(string(peekBody(r, limit))) // keeps the valid fields
		return form.Get(methodField)
	case strings.HasSuffix(mediaType, "json"):
		var object struct { // a map would take many times the size of the body
			Method string `json:"_method"`
		}
		_ = json.Unmarshal(peekBody(r, limit), &object) // anything else names no method
		return object.Method
	case mediaType == "multipart/form-data":
		return methodInParts(peekBody(r, limit), params["boundary"])
	}
	return ""
}

func methodInParts(body []byte, boundary string) string {
	form := multipart.NewReader(bytes.NewReader(body), boundary)
	for {
		part, err := form.NextPart()
		if err != nil {
			return ""
		}
		if part.FormName() == methodField {
			method, _ := io.ReadAll(part)
			return string(method)
		}
	}
}

// peekBody returns up to limit bytes of the body, and replaces r.Body so that the whole body can be read
// again. The request is not authenticated yet, because its route may depend on the body. The bytes read
// therefore count against the server's memory budget for unfinished requests.
func peekBody(r *http.Request, limit int64) []byte {
	var rest io.Reader = r.Body
	start, err := io.ReadAll(io.LimitReader(server.CountedBody(r), limit))
	if err != nil {
		rest = failedReader{err} // a truncated body must not look complete
	}

	r.Body = struct {
		io.Reader
		io.Closer
	}{io.MultiReader(bytes.NewReader(start), rest), r.Body}
	return start
}

type failedReader struct{ err error }

func (f failedReader) Read([]byte) (int, error) { return 0, f.err }
