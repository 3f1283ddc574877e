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

// outcome is what a response means to the client.
type outcome int

const (
	failed     outcome = iota // unknown: a 5xx, or no response
	inProgress                // the client should retry later
	rejected                  // final, without a side effect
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
	fields   []field // of a JSON body
	id       string  // the record's ID, if the response has one
	attempts int
	// duplicate marks a response in the server's own convention for duplicates. It counts as a
	// success for a retry, because it identifies the original record.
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

// accepted reports whether a client that sent a new request would consider it executed.
func (r response) accepted() bool { return r.ok() && (!r.duplicate || r.status < 400) }

func (r response) mentions(text string) bool { return bytes.Contains(r.body, []byte(text)) }

func (r response) redirect() bool {
	return (r.status == http.StatusFound || r.status == http.StatusSeeOther) && r.location() != ""
}

func (r response) html() bool { return strings.HasPrefix(r.header.Get("Content-Type"), "text/html") }

// loginPage matches "authorize" only with OAuth's client_id, because payments are authorized too.
var loginPage = regexp.MustCompile(`(?i)\b(log[-_]?in|sign[-_]?in|sso|oauth2?|authorize\b.*\bclient_id)\b`)

func (r response) unauthenticated() bool {
	return r.status == http.StatusUnauthorized || r.redirect() && loginPage.MatchString(r.location())
}

// reportsError recognizes errors in a 2xx body, as GraphQL and JSON-RPC send them.
func (r response) reportsError() bool {
	return slices.ContainsFunc(r.fields, func(f field) bool {
		top := f.path[:strings.IndexAny(f.path+".", ".[")]
		if top == "error" || top == "errors" {
			return !slices.Contains([]string{"", "null", "false", "0"}, f.value)
		}
		return (f.path == "ok" || f.path == "success") && f.value == "false"
	})
}

// conventions is what the baseline learns about the server.
type conventions struct {
	// sample is the first ordinary request, and its response.
	sample struct {
		request
		response
		at time.Time
	}
	latency time.Duration // the fastest ordinary response

	// Where a response has its record's ID, unless --id is set. Both are zero if it has none.
	idField      string
	idInLocation bool

	// A retry of a finished request may get a status such as 409 with the record's ID. The ID is
	// in duplicateField, or in the Location header if that is empty.
	duplicateStatus int
	duplicateField  string
}

// identifiable reports whether responses identify their records.
func (p *prober) identifiable() bool { return p.idPath != nil || p.idField != "" || p.idInLocation }

// interpret sets a response's fields, ID and outcome.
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
