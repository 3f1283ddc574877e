package fingerprint

import (
	"net/http"
	"net/url"
	"path"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/retrytype"
)

// Endpoint returns the method and normalized path of r, such as "POST /orders/1/cancel".
//
// It does not use the route pattern, so the result is the same inside and outside a router and
// does not change when routes are reorganized.
func Endpoint(r *http.Request) string {
	return strings.ToUpper(r.Method) + " " + fullPath(r)
}

// fullPath returns the normalized path of r, including any prefix that http.StripPrefix or similar
// middleware has removed. If the path was rewritten in any other way, the rewritten path is used.
func fullPath(r *http.Request) string {
	escaped := r.URL.EscapedPath()
	current := normalizePath(escaped)

	target, _, _ := strings.Cut(r.RequestURI, "?")
	if target == escaped {
		return current
	}

	u, err := url.ParseRequestURI(target)
	if err != nil {
		return current
	}
	if original := normalizePath(u.EscapedPath()); strings.HasSuffix(original, current[1:]) {
		return original
	}
	return current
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
// endpoint nor r.Pattern spells out. Any of them may identify a resource. It does not ask the router
// for its parameters, since the route may run outside it.
func appendParameters(fields []retrytype.Field, r *http.Request, endpoint string) []retrytype.Field {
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
