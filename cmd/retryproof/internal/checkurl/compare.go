package checkurl

import (
	"cmp"
	"fmt"
	"maps"
	"mime"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/retryproof/retryproof/patterns/check"
)

var urlSeparators = strings.NewReplacer("=", "/", "?", "/", "&", "/")

// refersTo reports whether value is id, or a URL that contains it.
func refersTo(value, id string) bool {
	return value == id || strings.Contains(urlSeparators.Replace(value)+"/", "/"+id+"/")
}

// sameStage reports whether the responses a and b describe the same stage of a request, and so can be
// compared. A 202 describes a queued job, whose ID and fields may differ from those of its result. So
// either both responses must be a 202, or neither. The exception is a b that has the server's special
// form for duplicates, such as a 409 with the record's ID, which can always be compared.
func sameStage(a, b response) bool {
	return (a.status == http.StatusAccepted) == (b.status == http.StatusAccepted) || b.duplicate
}

// sameRecord reports whether two successful responses describe the same record. known is false if
// the responses do not contain enough information to decide.
func sameRecord(first, got response) (same, known bool) {
	for path, a := range first.id { // order: independent
		b, ok := got.id[path]
		if ok && !refersTo(a, b) && !refersTo(b, a) {
			return false, sameStage(first, got)
		}
		known = known || ok
	}
	return known, known
}

// checkRecord fails if got, the response to a retry, describes another record than first.
func checkRecord(first, got response, when string) {
	if same, known := sameRecord(first, got); same || !known {
		return
	}

	var differing []string
	for _, f := range got.fields {
		if id, ok := first.id[f.path]; ok && id != f.value {
			differing = append(differing, f.shape)
		}
	}
	stop(&finding{
		severity: check.Error,
		observed: fmt.Sprintf("%s returned a different record: %s; the first response was %s", when, got, first),
		impact:   wrongResult,
		flag:     ignoreFlag(differing),
	})
}

// compare verifies that got, the response to a retry, reports the same result as the first
// response. It may have another status or more fields, or redirect to the record. Any other difference
// is a finding, unless --ignore-field names it.
func (t *trial) compare(first, got response, when string) {
	checkRecord(first, got, when)
	if got.status != first.status && !got.duplicate {
		t.note("a retry returns status %d, but the first response had status %d", got.status, first.status)
	}

	onlyLocation := len(got.body) == 0 && got.location() != ""
	if !sameStage(first, got) || got.status >= 300 || first.status >= 300 || onlyLocation {
		return
	}

	// A shape is a field's path without array indexes. Each is reported once in the whole check, and
	// all that differ in this trial share one finding.
	for _, shape := range t.differences(first, got) {
		if slices.Contains(t.reported, shape) || slices.Contains(t.altered, shape) {
			continue
		}
		t.altered = append(t.altered, shape)
		if t.alteration == nil {
			t.alteration = &finding{severity: check.Warn, impact: wrongResult}
			t.alteration.observed = fmt.Sprintf("%s returned %s; the first response was %s", when, got, first)
		}

		// A changed Content-Type or a missing Location header is only a warning, because a client that
		// has the body can do without them. If the body itself has a field called "Content-Type" or
		// "Location", the difference may be in that field, so it is an error.
		optional := shape == "Content-Type" || shape == locationField && got.location() == ""
		if !optional || first.mentions(quoteJSON(shape)) {
			t.alteration.severity = check.Error
		}
	}
}

// differences returns the fields of first that are missing or different in got. Array elements may be in
// any order, because a replay may reload them from a database.
func (p *prober) differences(first, got response) (shapes []string) {
	before, after := p.byShape(first), p.byShape(got)
	for _, shape := range slices.Sorted(maps.Keys(before)) {
		if !slices.EqualFunc(before[shape], after[shape], equalValues) {
			shapes = append(shapes, shape)
		}
	}
	return shapes
}

// byShape groups the fields of a response, and its Content-Type, by shape: their path without array
// indexes. Each group is sorted by value. Fields that --ignore-field names are left out.
func (p *prober) byShape(r response) map[string][]field {
	mediaType, _, _ := mime.ParseMediaType(r.header.Get("Content-Type"))
	fields := append(slices.Clone(r.fields), field{shape: "Content-Type", value: mediaType})
	slices.SortFunc(fields, func(a, b field) int { return cmp.Compare(a.value, b.value) })

	all := map[string][]field{}
	for _, f := range slices.DeleteFunc(fields, p.ignores) {
		all[f.shape] = append(all[f.shape], f)
	}
	return all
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

	return slices.ContainsFunc([]time.Duration{time.Nanosecond, time.Microsecond, time.Millisecond, time.Second},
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
func (t *trial) executed(first, got response) bool {
	if same, known := sameRecord(first, got); known {
		return !same
	}

	_, more := t.excess()
	return more
}
