// Package httpx contains the HTTP header and content-coding helpers that the idempotency server
// and client and the checker share.
package httpx

import (
	"maps"
	"mime"
	"net/http"
	"slices"
	"strings"
)

// SafeMethod reports whether method is read-only (RFC 9110 §9.2.1). Case is ignored because many
// servers ignore it. As in net/http, the empty string means GET.
func SafeMethod(method string) bool {
	switch strings.ToUpper(method) {
	case "", http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return true
	}
	return false
}

// ContainsFold reports whether names contains name, ignoring case.
func ContainsFold(names []string, name string) bool {
	return slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
}

// SplitList returns the elements of a comma-separated header (RFC 9110 §5.6.1).
func SplitList(lines ...string) []string {
	var elements []string
	for _, line := range lines {
		for element := range strings.SplitSeq(line, ",") {
			element = trimOWS(element)
			if element != "" {
				elements = append(elements, element)
			}
		}
	}
	return elements
}

// List returns the elements of the named header, even if its map key is not in canonical form.
func List(h http.Header, name string) []string {
	var elements []string
	for key, lines := range h { // order: callers only test membership
		if strings.EqualFold(key, name) {
			elements = append(elements, SplitList(lines...)...)
		}
	}
	return elements
}

// Without returns a non-nil copy of h without the named headers. Case is ignored.
func Without(h http.Header, names ...string) http.Header {
	out := http.Header{}
	maps.Copy(out, h.Clone())
	maps.DeleteFunc(out, func(name string, _ []string) bool { return ContainsFold(names, name) })
	return out
}

// MediaType returns the Content-Type in lowercase and without parameters. A malformed value is
// returned unchanged.
func MediaType(h http.Header) string {
	value := h.Get("Content-Type")
	media, _, err := mime.ParseMediaType(value)
	if err != nil && media == "" {
		return value
	}
	return media
}

// IsJSON reports whether media is a JSON type, including "+json" types (RFC 6839).
func IsJSON(media string) bool {
	return media == "application/json" || media == "text/json" || strings.HasSuffix(media, "+json")
}

// trimOWS removes optional whitespace (RFC 9110 §5.6.3).
func trimOWS(s string) string { return strings.Trim(s, " \t") }
