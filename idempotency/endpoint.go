package idempotency

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
)

// DefaultEndpoint names what a request asks for: the method and the path, as in
// "POST /orders/1/cancel". Path ids are part of it, so one key on two resources is two effects.
// The query is not: ReadBody counts it to the request's meaning, so that a repeat with another
// one is refused instead of run.
//
// What a router reads as one resource has one name, however a client or a proxy spells
// it: "/orders/a:b", "/orders/a%3Ab" and "/orders/%61%3ab" are one, and so are the methods
// POST and post. A slash inside a value, "%2F", stays apart from one between two. The
// path is the one that the client sent, also behind http.StripPrefix, so that what is
// mounted under two prefixes is two resources. The name does not depend on the pattern
// that matched: it is the same inside and outside of the router, and in the next release.
// A router that takes still more paths for one without a redirect, with and without a
// slash at the end perhaps, needs Config.Endpoint.
//
// A handler that answers questions about a key gets the name that the keyed request had
// from a request of its own: http.NewRequest("POST", "/orders/1/cancel", nil).
//
// The host is NOT part of it: virtual hosts that are different services must set
// Config.Endpoint. The host is what the client calls the server, not what the server
// is, and a retry often goes through another name: a fallback, a port, an address.
// With the host in it that retry would be a second effect, a second charge perhaps;
// without it the worst is that a key which one caller sends to two services is
// answered once.
func DefaultEndpoint(r *http.Request) string {
	return strings.ToUpper(r.Method) + " " + sentPath(r)
}

// sentPath is the request's path, with the prefix that http.StripPrefix or the like has cut
// off. A path that was changed in another way counts as it is now.
func sentPath(r *http.Request) string {
	path := r.URL.EscapedPath()
	sent, _, _ := strings.Cut(r.RequestURI, "?")
	if sent == path {
		return spelledPath(path)
	}
	path = spelledPath(path)
	if u, err := url.ParseRequestURI(sent); err == nil {
		if whole := spelledPath(u.EscapedPath()); strings.HasSuffix(whole, path) {
			return whole
		}
	}
	return path
}

// spelledPath writes each segment of an escaped path in one way.
func spelledPath(escaped string) string {
	segments := strings.Split(escaped, "/")
	for i, segment := range segments {
		if value, err := url.PathUnescape(segment); err == nil {
			segments[i] = url.PathEscape(value)
		}
	}
	return strings.Join(segments, "/")
}

// spelledQuery writes each pair of a query in one way, sorted by name. What no handler can
// read counts as it was sent.
func spelledQuery(raw string) string {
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

// containsFold finds a method or a header's name however it is spelled. Some clients send "patch",
// which HTTP tells from PATCH and many handlers do not.
func containsFold(names []string, name string) bool {
	return slices.ContainsFunc(names, func(n string) bool { return strings.EqualFold(n, name) })
}

func withDefaultMethods(methods []string) []string {
	if len(methods) == 0 {
		return []string{http.MethodPost, http.MethodPatch}
	}
	return methods
}

// checkMethods finds what no request's method can be: it would protect nothing. "*" is
// reserved (RFC 9110 §18.2).
func checkMethods(methods []string) error {
	var errs []error
	for _, m := range methods {
		if strings.Trim(strings.ToUpper(m), "ABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_") != "" || m == "" {
			errs = append(errs, fmt.Errorf("idempotency: Methods has %q, which is no HTTP method: name each on its own, like POST", m))
		}
	}
	return errors.Join(errs...)
}
