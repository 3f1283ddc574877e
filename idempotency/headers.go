package idempotency

import (
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/internal/effect"
)

// notRecorded are the response headers that are never stored, by kind. A "*" at an end
// of a name stands for anything.
var notRecorded = slices.Concat(
	[]string{ // true of one connection (RFC 9110 §7.6.1)
		"Alt-Svc", "Connection", "Keep-Alive", "Proxy-Connection", "TE", "Trailer", http.TrailerPrefix + "*", "Transfer-Encoding", "Upgrade",
	},
	[]string{ // true of one answer
		"Age", "Content-Length", "Date", HeaderBody, HeaderExpires, HeaderReplayed, "Preference-Applied", "RateLimit*", "Retry-After",
		"Server-Timing", "Traceparent", "Tracestate", "Via", "X-Rate-Limit*", "X-RateLimit*",
	},
	[]string{ // for one asker; of Vary, what a browser says of the page that asks
		"Access-Control-*", "Clear-Site-Data", "Timing-Allow-Origin",
	},
	[]string{ // credentials, whatever they are called: Set-Cookie, Authentication-Info, X-Csrf-Token
		"*Api-Key*", "*ApiKey*", "*Authentic*", "*Authoriz*", "*Cookie*", "*Credential*", "*Csrf*", "*Jwt*", "*Passw*", "*Secret*",
		"*Session*", "*Token*", "*Xsrf*",
	},
)

// NotRecorded lists the response headers that are never stored and never replayed:
// credentials, what is for one asker, such as CORS headers, what is hop by hop, and what is
// true of one answer only. A "*" at an end of a name stands for anything; case does
// not count. Config.NotRecorded adds to it. Headers that Connection names are not stored
// either, and neither are trailers. Content-Length is computed again, and Vary loses Origin.
func NotRecorded() []string { return slices.Clone(notRecorded) }

// headerNames is a set of header names in lower case: whole ones, beginnings and parts.
type headerNames struct {
	whole         map[string]bool
	begins, parts []string
}

func namesOf(patterns []string) headerNames {
	s := headerNames{whole: map[string]bool{}}
	for _, p := range patterns {
		p = strings.ToLower(p)
		if name := strings.Trim(p, "*"); strings.HasPrefix(p, "*") {
			s.parts = append(s.parts, name)
		} else if name != p {
			s.begins = append(s.begins, name)
		} else {
			s.whole[p] = true
		}
	}
	return s
}

func (s headerNames) has(name string) bool {
	name = strings.ToLower(name)
	return s.whole[name] || slices.ContainsFunc(s.begins, func(b string) bool { return strings.HasPrefix(name, b) }) ||
		slices.ContainsFunc(s.parts, func(p string) bool { return strings.Contains(name, p) })
}

// recordable is the part of a header that is stored. Names count however they are
// spelled: net/http sends h["set-cookie"] as it is. A name without values is kept,
// since it keeps a header away.
func (m *Middleware) recordable(h http.Header) map[string][]string {
	hops := fieldsOf(h, "Connection")
	out := make(map[string][]string, len(h))
	for name, values := range h { // order: each name by itself
		if m.private.has(name) || containsFold(hops, name) {
			continue
		}
		if http.CanonicalHeaderKey(name) == "Vary" {
			if values = withoutOrigin(values); len(values) == 0 {
				continue
			}
		}
		out[name] = slices.Clone(values)
	}
	return out
}

// fields are the members of a header that is a list of names (RFC 9110 §5.6.1).
func fields(lines []string) []string {
	var out []string
	for _, line := range lines {
		for field := range strings.SplitSeq(line, ",") {
			if field = trimOWS(field); field != "" {
				out = append(out, field)
			}
		}
	}
	return out
}

// fieldsOf are the fields of a header, however its name is spelled.
func fieldsOf(h http.Header, name string) (out []string) {
	for spelled, lines := range h { // order: one name, whose lines are in order
		if strings.EqualFold(spelled, name) {
			out = append(out, fields(lines)...)
		}
	}
	return out
}

// without is a copy of a header that lacks some names, however they are spelled.
func without(h http.Header, names ...string) http.Header {
	out := http.Header{}
	maps.Copy(out, h.Clone())
	maps.DeleteFunc(out, func(name string, _ []string) bool { return containsFold(names, name) })
	return out
}

// withoutOrigin is Vary without what tells the origins of askers apart: whoever answers
// each of them says that.
func withoutOrigin(vary []string) []string {
	var out []string
	for _, line := range vary {
		rest := slices.DeleteFunc(fields([]string{line}), func(field string) bool {
			return strings.EqualFold(field, "Origin") || strings.HasPrefix(strings.ToLower(field), "access-control-")
		})
		if len(rest) > 0 {
			out = append(out, strings.Join(rest, ", "))
		}
	}
	return out
}

// show adds the headers of a recorded or rendered answer to what outer handlers have set.
func (m *Middleware) show(h http.Header, a effect.Response) {
	for name, values := range a.Header { // order: each name by itself
		switch {
		case m.private.has(name): // another version may have stored more
		case http.CanonicalHeaderKey(name) == "Vary":
			for _, line := range values {
				if !slices.Contains(h["Vary"], line) {
					h.Add("Vary", line)
				}
			}
		default:
			h[name] = slices.Clip(values) // none: suppressed; clipped, since somebody may add to it
		}
	}
}
