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

// appendWildcards appends a fingerprint field for the value of each wildcard in r.Pattern. It leaves
// out their names, which may differ between aliases of a route.
func appendWildcards(fields []retrytype.Field, r *http.Request) []retrytype.Field {
	for _, rest := range strings.Split(r.Pattern, "{")[1:] {
		name := rest[:max(strings.IndexAny(rest, "}.:"), 0)] // {name}, {name...} or chi's {name:regexp}
		if value := r.PathValue(name); value != "" {
			fields = append(fields, retrytype.Text("wildcard", value))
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
