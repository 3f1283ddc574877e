package checkurl

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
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
	fields   []field           // the scalar values of the body, and the Location header
	id       map[string]string // the values that identify the created record, by path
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

// temporary reports whether a client would retry after r.
func (r response) temporary() bool { return r.outcome == inProgress || r.outcome == failed }

// accepted reports whether r, as the response to a new request, means that the request was
// executed. Unlike ok, it is false for a 4xx that only identifies an earlier request's record.
func (r response) accepted() bool { return r.ok() && (!r.duplicate || r.status < 400) }

func (r response) mentions(text string) bool { return bytes.Contains(r.body, []byte(text)) }

// conventions describes how the server under test normally responds, as learned from the ordinary
// requests that precede the experiments. Nothing in it depends on what a field is called.
type conventions struct {
	// sample is the first ordinary request, with its response and its time.
	sample struct {
		request
		response
		at time.Time
	}
	latency time.Duration // the shortest response time of an ordinary request
	learned bool          // the fields below are set

	// idFields are the paths of the response fields that tell one record from another.
	idFields []string

	// replayHasFields is set if the response to a retry is not empty, although the first may be.
	replayHasFields bool

	// location is a Location header of a success, and locationPrefix what those have in common.
	location, locationPrefix string

	// duplicate describes the response to a retry, if that is not a replay but refers to the record,
	// such as a 409 or a redirect. Its field has the value of the record's idField.
	duplicate struct {
		status         int
		field, idField string
	}
}

// locationField is the name under which the Location header is compared with the fields of the body.
const locationField = "Location"

// interpret parses got's fields and record ID, and classifies its outcome by the user's rules
// (--success, --in-progress, --rejected) or else by the defaults.
func (p *prober) interpret(got *response) {
	if got.status == 0 {
		return
	}

	redirect := got.status/100 == 3
	// A body that is not JSON counts as one field, and so does the Location header.
	got.fields = jsonFields(string(got.body))
	if text := strings.TrimSpace(string(got.body)); text != "" && !redirect && !json.Valid(got.body) {
		got.fields = []field{{path: wholeBody, shape: wholeBody, value: text}}
	}
	if at := got.location(); at != "" && (!redirect || p.leadsToRecord(at)) {
		got.fields = append(got.fields, field{path: locationField, shape: locationField, value: at})
	}

	got.id = map[string]string{}
	for _, path := range p.idFields {
		if value, ok := valueAt(got.fields, path); ok {
			got.id[path] = value
		}
	}

	switch original, refers := valueAt(got.fields, p.duplicate.field); {
	case p.inProgress.match(*got):
		got.outcome = inProgress
	case p.rejected.match(*got):
		got.outcome = rejected
	case p.success.match(*got):
		got.outcome = succeeded
	case refers && got.status == p.duplicate.status: // the server's form for duplicates, such as a 409
		got.outcome, got.duplicate, got.id = succeeded, true, map[string]string{p.duplicate.idField: original}
	default:
		got.outcome = p.defaultOutcome(*got)
	}
}

// leadsToRecord reports whether a redirect to the URL at looks like the redirect after a successful
// request, such as /orders/42, rather than one to a login page or back to the form.
//
// The URL must start with the prefix that the successful redirects share, such as /orders/. If the
// sample redirect, p.location, has a digit after that prefix, the URL must have a digit there too, or
// else be as long as the sample.
func (p *prober) leadsToRecord(at string) bool {
	rest, ok := strings.CutPrefix(at, p.locationPrefix)
	return ok && (hasDigit(rest) || !hasDigit(p.location[len(p.locationPrefix):]) || len(at) == len(p.location))
}

func hasDigit(s string) bool { return strings.ContainsAny(s, "0123456789") }

// defaultOutcome classifies a response that none of the user's rules matches. Once the baseline has
// shown what a success looks like, a 2xx, 302 or 303 counts as one only if it resembles that.
func (p *prober) defaultOutcome(got response) outcome {
	// If a --success rule covers 2xx, a 2xx that it has not matched is no success.
	positive := got.status < 300 && !p.success.cover2xx() || got.status == http.StatusFound || got.status == http.StatusSeeOther
	// A 202 is a success only on a server whose ordinary requests get 202. Elsewhere it means "in
	// progress".
	accepted, asynchronous := got.status == http.StatusAccepted, p.sample.status == http.StatusAccepted

	switch got.status {
	case http.StatusConflict, http.StatusLocked, http.StatusTooEarly, http.StatusTooManyRequests:
		return inProgress
	case http.StatusRequestTimeout:
		return failed
	}

	switch {
	case got.status >= 500:
		return failed
	case positive && (!p.learned || (asynchronous || !accepted) && p.resemblesSuccess(got)):
		return succeeded
	case accepted || got.retryAfter() > 0:
		return inProgress
	}
	return rejected
}

// resemblesSuccess reports whether got looks like the successful responses to the ordinary requests that
// preceded the experiments. The status is not enough, because GraphQL, JSON-RPC and HTML forms report
// errors with status 200. If those responses have a record ID, got must have one too. Otherwise its
// fields are compared with those of the first ordinary response.
func (p *prober) resemblesSuccess(got response) bool {
	if len(p.idFields) > 0 {
		return len(got.id) > 0
	}

	// Ordinary successes are empty. A body then suggests an error, unless replays have one too, or
	// got is the result of a request that was first accepted with 202.
	if len(p.sample.fields) == 0 {
		return len(got.fields) == 0 || p.replayHasFields || !sameStage(p.sample.response, got)
	}

	// got must have every field of the first ordinary response, and agree with it in at least one. A
	// field that is ignored or echoes the request counts as agreeing.
	alike := false
	for _, f := range p.sample.fields {
		value, ok := valueAt(got.fields, f.path)
		if !ok && !f.null() && !p.ignores(f) {
			return false
		}
		echo := strings.Contains(f.value, p.sample.unique) || p.sample.echoesPrepared(f.value)
		alike = alike || ok && (value == f.value || p.ignores(f) || echo)
	}
	return alike
}
