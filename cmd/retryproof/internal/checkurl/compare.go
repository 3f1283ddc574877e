package checkurl

import (
	"bytes"
	"context"
	"fmt"
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/check"
)

var word = regexp.MustCompile(`[\w-]+`)

// locates reports whether got's Location header points to the same record as the earlier response,
// first.
func locates(got, first response) bool {
	at := got.location()
	if at == "" {
		return false
	}
	if at == first.location() {
		return true
	}

	if i := strings.Index(at, "://"); i >= 0 { // a host or port is not an ID
		_, at, _ = strings.Cut(at[i+len("://"):], "/")
	}

	return first.id != "" && (slices.Contains(word.FindAllString(at, -1), first.id) ||
		strings.HasSuffix("/"+at, "/"+strings.TrimPrefix(first.id, "/")))
}

// sameRecord reports whether two successful responses describe the same record. known is false if
// the responses do not contain enough information to decide.
func (p *prober) sameRecord(ctx context.Context, first, got response) (same, known bool) {
	switch {
	case first.id == "":
		return false, false
	case got.id == first.id:
		return true, true
	case (first.status == http.StatusAccepted) != (got.status == http.StatusAccepted) && !got.duplicate:
		return false, false // a job and its result may have different IDs
	case got.id != "":
		return false, true
	case locates(got, first):
		return true, true
	case got.location() == "":
		return false, false
	}

	at, err := p.target.Parse(got.location())
	if err != nil || origin(at) != origin(p.target) {
		return false, false
	}

	target := p.get(ctx, at)
	p.interpret(&target)
	if target.status == http.StatusOK && target.id != "" {
		return target.id == first.id, true
	}

	return false, false
}

// compare verifies that got, the response to a retry, reports the same result as the first
// response. It need not be a copy: servers may use another status, redirect to the record, or
// return its current state.
func (t *trial) compare(ctx context.Context, first, got response, when string) error {
	same, known := t.sameRecord(ctx, first, got)
	if known && !same {
		return violation(wrongResult, "%s returned a different record: %s; the first response was %s%s",
			when, got, first, t.idHint())
	}
	if got.status != first.status && !got.duplicate {
		t.note("a retry returns status %d, but the first response had status %d", got.status, first.status)
	}

	switch {
	case (first.status == http.StatusAccepted) != (got.status == http.StatusAccepted):
		return nil
	case got.redirect() && first.id != "" && !known:
		t.warnAltered("Location", "%s returned %s, which does not identify record %s", when, got, first.id)
		return nil
	case got.status >= 300 || first.status >= 300 || got.duplicate:
		return nil

	case first.id != "" && !known:
		if slices.ContainsFunc(got.fields, func(f field) bool { return f.identifier() && f.value == first.id }) {
			t.warnAltered("body", "%s returned the record in another format: %s; the first response was %s",
				when, got, first)
			return nil
		}
		return alteredReplay("body", "%s returned a success without the record's ID: %s; the first response was %s "+
			"(if the retry's response does not mean success, describe it with --in-progress or --rejected)",
			when, got, first)
	case same && got.id == "" && len(got.body) == 0: // only a Location
		return nil
	}

	if err := t.compareHeaders(first, got, when); err != nil {
		return err
	}
	if first.fields == nil || got.fields == nil {
		return t.compareText(first, got, when)
	}

	return t.compareFields(first, got, when)
}

// replayUnchanged is the fix that the report recommends when a retry returns the right record but
// its response differs from the first one.
const replayUnchanged = "store the status, body and Location of the first response, and replay them unchanged"

// alteredReplay returns the finding for a retry whose response differs from the first response.
// part names what differs: a header, "body" or the path of a JSON field.
func alteredReplay(part, format string, args ...any) *finding {
	return &finding{
		severity: check.Error,
		observed: fmt.Sprintf(format, args...),
		impact:   wrongResult,
		altered:  part,
	}
}

// warnAltered records a warning that part of a retry's response differs from the first response in
// a way that a careful client can work around. Most experiments retry a request, so only the first
// experiment that sees the difference reports it.
func (t *trial) warnAltered(part, format string, args ...any) {
	if t.reportedParts[part] {
		return
	}

	f := alteredReplay(part, format, args...)
	f.severity = check.Warn
	t.warnings = append(t.warnings, f)
}

// otherAlteredParts returns the headers and fields, apart from the one in reported, for which this
// trial warned that a retry's response differs from the first response.
func (t *trial) otherAlteredParts(reported *finding) (parts []string) {
	for _, w := range t.warnings {
		if w.altered != "" && w.altered != reported.altered && !slices.Contains(parts, w.altered) {
			parts = append(parts, w.altered)
		}
	}
	return parts
}

// idHint returns a hint for the user that names the response field which the checker guessed to be
// the record's ID. It is empty if no field was guessed or the field is simply called id.
func (p *prober) idHint() string {
	if p.idField == "" || strings.EqualFold(p.idField, "id") {
		return ""
	}
	return " (if " + p.idField + " is an ID of the response itself, not of the created record, use --ignore-field)"
}

func (t *trial) compareHeaders(first, got response, when string) error {
	before, _, _ := strings.Cut(first.location(), "?")
	after, _, _ := strings.Cut(got.location(), "?")
	switch {
	case before == "" || before == after:
	case after == "":
		t.warnAltered("Location", "%s returned no Location header; in the first response it was %s", when, before)
	case !locates(got, first):
		return alteredReplay("Location", "%s returned Location %s; in the first response it was %s", when, after, before)
	}

	before, _, _ = mime.ParseMediaType(first.header.Get("Content-Type"))
	after, _, _ = mime.ParseMediaType(got.header.Get("Content-Type"))
	if before != after && len(got.body) > 0 && len(first.body) > 0 {
		t.warnAltered("Content-Type", "%s returned Content-Type %q; in the first response it was %q",
			when, after, before)
	}

	return nil
}

// compareText compares a retry's body with the first response's when they are not both JSON. Pages
// often embed a time or a CSRF token, so a difference is at most a warning, unless the retry is no
// longer JSON or contains none of the first body's numbers, such as the order number.
func (t *trial) compareText(first, got response, when string) error {
	if len(first.body) == 0 || bytes.Equal(bytes.TrimSpace(first.body), bytes.TrimSpace(got.body)) {
		return nil
	}

	numbers := slices.DeleteFunc(word.FindAllString(string(first.body), -1), func(w string) bool {
		_, isUnique := t.seen[w]
		return !hasDigit(w) || isUnique
	})
	words := word.FindAllString(string(got.body), -1)
	kept := slices.ContainsFunc(numbers, func(n string) bool { return slices.Contains(words, n) })

	switch {
	case first.fields != nil && len(got.body) > 0, len(numbers) > 0 && !kept && got.id == "":
		return violation(wrongResult, "%s returned %s; the first response was %s", when, got, first)
	case len(numbers) > 0:
		t.warnAltered("body", "%s returned a different body: %s; the first response was %s", when, got, first)
	}

	return nil
}

var (
	// progressField matches the names of response fields, such as status, that may change as a
	// record is processed.
	progressField = regexp.MustCompile(`(^|_)(status|status_code|state|stage|progress|message|msg|detail|result|` +
		`version|etag|(sync|page|consistency|continuation)_token)$`)
	// unfinished matches status values that do not mean success, such as "pending" or "failed". A
	// retry should not report one unless the first response did too.
	unfinished = regexp.MustCompile(`(?i)^(pending|processing|in.progress|started|failed|error|declined|rejected)$`)
	// essentialField matches the names of response fields, such as amount, that a client stores or
	// shows to the customer, and that a retry must therefore not change.
	essentialField = regexp.MustCompile(`(^|_)(amount|total|price|cents|currency|fee|tax|code)$`)
	// secretField matches the names of credentials that an API usually returns only when it creates
	// a record. A client that lost the first response cannot fetch them later.
	secretField = regexp.MustCompile(`(^|_)(token|secret|password|(api|secret|private|access)_key)$`)
)

// compareFields compares the JSON fields of got, the response to a retry, with the first response's.
// Array elements may be in any order, because a replay may reload them from a database.
func (t *trial) compareFields(first, got response, when string) error {
	sent := bodyFields(t.Body, t.Headers["Content-Type"])
	for _, f := range first.fields {
		if unset := f.value == "null" || f.value == ""; unset || t.ignores(f) || f.perAttempt() {
			continue
		}

		echoed := slices.ContainsFunc(sent, f.echoes)
		if again, present := fieldAt(got.fields, f.path); present && equalValues(f, again) && !echoed {
			continue // avoids searching a long array for each of its elements
		}

		switch copies := f.countIn(got.fields); {
		case echoed && copies > f.countIn(first.fields):
			return alteredReplay(f.path, "%s returned the request's array element %s more often than before: %s; "+
				"the first response was %s", when, f.path, got, first)
		case copies > 0:
			continue
		}

		if err := t.reportChange(f, echoed, first, got, when); err != nil {
			return err
		}
	}

	return nil
}

// reportChange reports that the field f of the first response is missing or different in got, the
// response to a retry. It returns an error if a field that clients depend on has changed, or is
// missing and cannot be fetched by ID. Otherwise it records a warning or a note. echoed is true if
// f repeats a value of the request.
func (t *trial) reportChange(f field, echoed bool, first, got response, when string) error {
	again, present := fieldAt(got.fields, f.path)
	path := snakeCase(f.path)
	mutable := progressField.MatchString(path) || f.value == "true" || f.value == "false"
	secret := !mutable && !echoed && secretField.MatchString(path)
	zero := trimZeros(f.value) == "0" // such as an amount that has not been paid yet
	essential := echoed || secret || !mutable && !zero && (f.identifier() || essentialField.MatchString(path))

	const changed = "%s returned the field %s as %.100q; in the first response it was %.100q " +
		"(if the field may change, use --ignore-field)"

	switch {
	case mutable && !essential && (!unfinished.MatchString(again.value) || unfinished.MatchString(f.value)):
		t.note("the response field %s differs between the first response and a retry", f.path)
	case !present && (first.id == "" && essential || secret):
		return alteredReplay(f.path, "%s returned no field %s: %s; the first response was %s "+
			"(if clients can fetch the field later, use --ignore-field)", when, f.path, got, first)
	case !present:
		t.warnAltered(f.path, "%s returned no field %s: %s; the first response was %s", when, f.path, got, first)
	case essential && !mutable:
		return alteredReplay(f.path, changed, when, f.path, again.value, f.value)
	default:
		t.warnAltered(f.path, changed, when, f.path, again.value, f.value)
	}

	return nil
}

// equalValues reports whether two fields have the same value. It ignores the differences that a
// round trip through a database introduces: trailing zeros in decimals, and the precision and zone
// of times.
func equalValues(a, b field) bool {
	if a.value == b.value {
		return true
	}

	if decimal.MatchString(a.value) && decimal.MatchString(b.value) {
		return trimZeros(a.value) == trimZeros(b.value)
	}

	s, errA := time.Parse(time.RFC3339Nano, a.value)
	u, errB := time.Parse(time.RFC3339Nano, b.value)
	if errA != nil || errB != nil {
		return false
	}

	return slices.ContainsFunc([]time.Duration{1, time.Microsecond, time.Millisecond, time.Second},
		func(unit time.Duration) bool {
			return s.Truncate(unit).Equal(u) || s.Round(unit).Equal(u) || u.Truncate(unit).Equal(s)
		})
}

var decimal = regexp.MustCompile(`^-?\d+(\.\d+)?$`)

func trimZeros(number string) string {
	if !strings.Contains(number, ".") {
		return number
	}
	return strings.TrimSuffix(strings.TrimRight(number, "0"), ".")
}

// executed reports whether the server ran the request again to produce got, instead of replaying
// the earlier response, first. It compares record IDs, or else looks for an extra side effect, so
// the caller must have verified the count of all earlier side effects.
func (t *trial) executed(ctx context.Context, first, got response) (bool, error) {
	if same, known := t.sameRecord(ctx, first, got); known {
		return !same, nil
	}

	_, more, err := t.excess(ctx)
	return more, err
}
