package checkurl

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"
)

// outcome classifies an HTTP response as a client would: failed, in progress, rejected or
// succeeded.
type outcome int

const (
	// failed is the outcome of a 5xx, a 408 or no response: the request may have taken effect.
	failed outcome = iota
	// inProgress is the outcome of a response that calls for a retry, because the request is still
	// running or was throttled.
	inProgress
	// rejected is the outcome of a response that permanently rejects the request, which should then
	// have had no side effect.
	rejected
	succeeded
)

// response is a buffered response. A status of 0 means that none was received.
type response struct {
	status  int
	header  http.Header
	body    []byte
	cause   error // the transport error when status is 0
	latency time.Duration

	outcome  outcome
	fields   []field // the scalar values in the body, if it is JSON
	id       string  // the ID of the created record, if the response has one
	attempts int
	// duplicate marks a response that has the form this server uses for duplicates, such as a 409
	// with the original record's ID. It counts as a success for a retry, because it identifies that
	// record.
	duplicate bool
}

func (r response) String() string {
	switch {
	case r.status == 0:
		return fmt.Sprintf("no response (%v)", r.cause)
	case r.status/100 == 3 && r.location() != "":
		return fmt.Sprintf("%d to %.200s", r.status, r.location())
	case len(r.body) == 0:
		return fmt.Sprintf("%d with no body", r.status)
	}
	return fmt.Sprintf("%d %.200s", r.status, strings.Join(strings.Fields(string(r.body)), " "))
}

func (r response) location() string { return r.header.Get("Location") }

func (r response) ok() bool { return r.outcome == succeeded }

// accepted reports whether r, as the response to a new request, means that the request was
// executed. Unlike ok, it is false for a 4xx that only identifies an earlier request's record.
func (r response) accepted() bool { return r.ok() && (!r.duplicate || r.status < 400) }

func (r response) mentions(text string) bool { return bytes.Contains(r.body, []byte(text)) }

func (r response) redirect() bool {
	return (r.status == http.StatusFound || r.status == http.StatusSeeOther) && r.location() != ""
}

func (r response) html() bool { return strings.HasPrefix(r.header.Get("Content-Type"), "text/html") }

// loginPage matches a redirect URL that leads to a login page. It matches "authorize" only together
// with OAuth's client_id, because payment URLs use that word too.
var loginPage = regexp.MustCompile(`(?i)\b(log[-_]?in|sign[-_]?in|sso|oauth2?|authorize\b.*\bclient_id)\b`)

func (r response) unauthenticated() bool {
	return r.status == http.StatusUnauthorized || r.redirect() && loginPage.MatchString(r.location())
}

// reportsError reports whether the JSON body signals an error, as GraphQL and JSON-RPC do with a
// 2xx status.
func (r response) reportsError() bool {
	return slices.ContainsFunc(r.fields, func(f field) bool {
		top := f.path[:strings.IndexAny(f.path+".", ".[")]
		if top == "error" || top == "errors" {
			return !slices.Contains([]string{"", "null", "false", "0"}, f.value)
		}
		return (f.path == "ok" || f.path == "success") && f.value == "false"
	})
}

// conventions describes how the server under test normally responds, as learned from the ordinary
// requests that precede the experiments.
type conventions struct {
	// sample is the first ordinary request sent before the experiments, with its response and its
	// time. Later responses are compared with that response.
	sample struct {
		request
		response
		at time.Time
	}
	latency time.Duration // the shortest response time of an ordinary request

	// idField is the path of the response field detected to hold the created record's ID, and
	// idInLocation is set if the ID is in the Location header instead. Both are zero if the user gave
	// the path with --id, or if no ID was found.
	idField      string
	idInLocation bool

	// duplicateStatus is the status, such as 409, that this server returns together with the
	// record's ID when a finished request is retried; it is zero if the server does not do that.
	// The ID is in the body at duplicateField, or in the Location header if duplicateField is
	// empty.
	duplicateStatus int
	duplicateField  string
}

// identifiable reports whether the server's responses contain the ID of the created record, at a
// place given by --id or detected.
func (p *prober) identifiable() bool { return p.idPath != nil || p.idField != "" || p.idInLocation }

// interpret parses got's JSON fields and record ID, and classifies its outcome by the user's rules
// (--success, --in-progress, --rejected) or else by the defaults.
func (p *prober) interpret(got *response) {
	if got.status == 0 {
		return
	}

	got.fields = jsonFields(string(got.body))
	got.id = p.recordID(*got)

	switch {
	case p.inProgress.match(*got):
		got.outcome = inProgress
	case p.rejected.match(*got):
		got.outcome = rejected
	case p.success.match(*got):
		got.outcome = succeeded
	case p.isDuplicate(*got):
		f, _ := fieldAt(got.fields, p.duplicateField)
		got.outcome, got.duplicate, got.id = succeeded, true, f.value

	default:
		got.outcome = p.defaultOutcome(*got)
		if got.ok() && got.status < 300 && p.success.cover2xx() {
			got.outcome = rejected
			if got.status == http.StatusAccepted {
				got.outcome = inProgress
			}
		}
	}
}

func (p *prober) isDuplicate(got response) bool {
	if got.status != p.duplicateStatus {
		return false
	}
	if p.duplicateField == "" {
		return got.location() != ""
	}

	f, ok := fieldAt(got.fields, p.duplicateField)
	return ok && f.value != "null"
}

func (p *prober) defaultOutcome(got response) outcome {
	switch got.status {
	case http.StatusAccepted:
		// It is final only for a server that accepts every request this way.
		final := p.sample.status == 0 || p.sample.status == got.status && (got.id != "" || !p.identifiable())
		if final {
			return succeeded
		}
		return inProgress

	case http.StatusFound, http.StatusSeeOther:
		// A redirect to a page without an ID, where others have one, returns to the form.
		backToForm := p.idInLocation && hasDigit(p.sample.id) && !hasDigit(got.id)
		if !got.redirect() || got.unauthenticated() || backToForm {
			return rejected
		}
		return succeeded

	case http.StatusConflict, http.StatusLocked, http.StatusTooEarly, http.StatusTooManyRequests:
		return inProgress
	case http.StatusRequestTimeout:
		return failed
	}

	switch {
	case got.status >= 500:
		return failed
	case got.status == http.StatusOK && p.sample.redirect() && got.html():
		return rejected // the form again, with its errors
	case got.status < 300 && !got.reportsError():
		return succeeded
	case got.retryAfter() > 0:
		return inProgress
	}

	return rejected
}

func hasDigit(s string) bool { return strings.ContainsAny(s, "0123456789") }

func (p *prober) recordID(got response) string {
	switch {
	case p.idPath != nil:
		var body any
		d := json.NewDecoder(bytes.NewReader(got.body))
		d.UseNumber() // IDs may exceed float64 precision
		if d.Decode(&body) == nil {
			if nodes := p.idPath.Select(body); len(nodes) > 0 && nodes[0] != nil {
				return fmt.Sprint(nodes[0])
			}
		}

	case p.idField != "":
		if f, ok := fieldAt(got.fields, p.idField); ok && f.value != "null" {
			return f.value
		}

	case p.idInLocation:
		if at, err := p.target.Parse(got.location()); err == nil && got.location() != "" {
			return at.Path
		}
	}

	return ""
}
