package fingerprint

import (
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// Endpoint returns the method of r and the normalized path that its client sent, such as
// "POST /orders/1/cancel".
//
// It uses neither the route pattern nor a rewritten path, so the result is the same inside and outside
// a router and does not change when routes are reorganized.
func Endpoint(r *http.Request) string {
	return strings.ToUpper(r.Method) + " " + sentPath(r)
}

// Target is like [Endpoint], but if middleware has rewritten the path, it uses the rewritten path.
// Stripping a prefix does not count as a rewrite.
func Target(r *http.Request) string {
	return strings.ToUpper(r.Method) + " " + fullPath(r)
}

// sentPath returns the normalized path of the request line, or that of r.URL if there is none.
func sentPath(r *http.Request) string {
	escaped := r.URL.EscapedPath()
	target, _, _ := strings.Cut(r.RequestURI, "?")
	if target == escaped {
		return normalizePath(escaped)
	}

	u, err := url.ParseRequestURI(target)
	if err != nil {
		return normalizePath(escaped)
	}
	return normalizePath(u.EscapedPath())
}

// fullPath returns the normalized path of r, including any prefix that http.StripPrefix or similar
// middleware has removed. If the path was rewritten in any other way, the rewritten path is used.
func fullPath(r *http.Request) string {
	sent, current := sentPath(r), normalizePath(r.URL.EscapedPath())
	if strings.HasSuffix(sent, current[1:]) { // without the leading slash, which normalizePath may have added
		return sent
	}
	return current
}

// appendRewrite appends a fingerprint field for the path of r, if middleware has rewritten that path.
// The rewrite may have added a tenant or a resource, and a request for one tenant or resource must not
// get the stored response for another.
func appendRewrite(fields []retrytype.Field, r *http.Request) []retrytype.Field {
	if r.RequestURI == r.URL.EscapedPath() {
		return fields
	}
	rewritten := fullPath(r)
	if rewritten == sentPath(r) {
		return fields
	}
	return append(fields, retrytype.Text("rewritten", rewritten))
}

// normalizePath maps the spellings that routers treat as one path to one string. It normalizes
// percent-encoding and removes dot segments, repeated slashes and a trailing slash.
func normalizePath(escaped string) string {
	segments := strings.Split(strings.TrimPrefix(escaped, "/"), "/")
	for i, segment := range segments {
		if value, err := url.PathUnescape(segment); err == nil {
			segments[i] = url.PathEscape(value)
		}
	}
	return path.Clean("/" + strings.Join(segments, "/"))
}

// AppendQuery appends a fingerprint field for the normalized query string of u, if it has one.
func AppendQuery(fields []retrytype.Field, u *url.URL) []retrytype.Field {
	if query := normalizeQuery(u.RawQuery); query != "" {
		return append(fields, digestField("query", []byte(query)))
	}
	return fields
}

// appendParameters appends a fingerprint field for each segment of the path of r that neither the
// endpoint nor r.Pattern spells out. Such a segment may identify a resource, as the 1 in /orders/1 does
// for the endpoint "POST /orders". It does not get the path parameters from the router, because the
// idempotent route may wrap the router and so run before it.
func appendParameters(fields []retrytype.Field, r *http.Request, endpoint string) []retrytype.Field {
	// The words of the pattern and the endpoint. Each accounts for at most one segment of the path.
	literals := strings.Split(strings.ReplaceAll(strings.ToLower(r.Pattern+" "+endpoint), " ", "/"), "/")
	for segment := range strings.SplitSeq(fullPath(r)[1:], "/") {
		if i := slices.Index(literals, strings.ToLower(segment)); i >= 0 {
			literals = slices.Delete(literals, i, i+1)
		} else {
			fields = append(fields, retrytype.Text("wildcard", segment))
		}
	}
	return fields
}

// normalizeQuery re-encodes the parameters and sorts them by name. A parameter that cannot be
// parsed is kept verbatim.
func normalizeQuery(raw string) string {
	if raw == "" {
		return ""
	}

	var pairs []string
	for pair := range strings.SplitSeq(raw, "&") {
		if values, err := url.ParseQuery(pair); err == nil {
			pair = values.Encode()
		}
		if pair != "" {
			pairs = append(pairs, pair)
		}
	}

	slices.SortStableFunc(pairs, func(a, b string) int {
		a, _, _ = strings.Cut(a, "=")
		b, _, _ = strings.Cut(b, "=")
		return strings.Compare(a, b)
	})
	return strings.Join(pairs, "&")
}
