package retrytype

import (
	"slices"
	"strconv"
	"strings"
)

// Field is one input of a fingerprint. Its name, type and value are hashed. To add a field in a later
// release without rejecting retries of older requests, use [Field.Since].
type Field struct {
	name, kind, value string
	since             int
	only              bool
}

// Text returns a fingerprint [Field] for a string. It is hashed byte for byte, without Unicode
// normalization.
func Text(name, value string) Field { return Field{name: name, kind: "s", value: value, since: 1} }

// Int returns a fingerprint [Field] for an integer.
func Int(name string, value int64) Field {
	return Field{name: name, kind: "i", value: strconv.FormatInt(value, 10), since: 1}
}

// Since returns f marked as added in the given fingerprint version (2 or more). Fingerprints from
// releases without that version are compared without the field, so that retries still match during
// a rolling deployment or after a rollback.
func (f Field) Since(version int) Field {
	f.since = version
	return f
}

// Only returns f restricted to one fingerprint version. This lets a body be hashed in several
// forms, such as raw bytes and parsed JSON. Two requests are compared by the highest version that
// both have.
func (f Field) Only(version int) Field {
	f.since, f.only = version, true
	return f
}

// Fingerprint is a hash of the fields that define a request. It holds one hash per version, newest
// first ("2=…,1=…"), so that different releases can compare fingerprints.
type Fingerprint string

// FingerprintOf returns the fingerprint of a request by hashing its fields in the order given. If
// some fields were added in a later fingerprint version (see [Field.Since]), the result holds one
// hash per version.
func FingerprintOf(fields ...Field) Fingerprint {
	newest := 1
	for _, f := range fields {
		newest = max(newest, f.since)
	}
	out := make([]byte, 0, 64)
	parts := make([]string, 0, 24)
	for v := newest; v >= 1; v-- {
		parts = parts[:0]
		// Version v covers the fields that were added in v, and those of earlier versions unless
		// [Field.Only] restricts them. It gets a hash only if some field was added in v (named). A
		// fingerprint without any fields gets a hash for version 1.
		named := len(fields) == 0
		for _, f := range fields {
			if f.since == v || f.since < v && !f.only {
				parts = append(parts, f.name, f.kind, f.value)
			}
			named = named || f.since == v
		}
		if !named {
			continue
		}
		if len(out) > 0 {
			out = append(out, ',')
		}
		out = append(strconv.AppendInt(out, int64(v), 10), '=')
		sum := digest("fingerprint", parts...)
		out = append(out, sum[:]...)
	}
	return Fingerprint(out)
}

// Same reports whether two fingerprints mean the same request: their hashes are
// equal in the newest version that both carry. Fingerprints without a common
// version are not the same, and neither is an empty one.
func (f Fingerprint) Same(other Fingerprint) bool {
	if f == other {
		return f.Version() > 0
	}
	// A fingerprint may have several forms, one for each secret that it was hashed with. Any pair may
	// match.
	for mine := range strings.SplitSeq(string(f), formSeparator) {
		for theirs := range strings.SplitSeq(string(other), formSeparator) {
			if Fingerprint(mine).sameForm(Fingerprint(theirs)) {
				return true
			}
		}
	}
	return false
}

// sameForm compares two fingerprints that each have a single form, by their hashes in the newest
// version that both have. It reports false if they have none in common.
func (f Fingerprint) sameForm(other Fingerprint) bool {
	newest, same := 0, false
	for _, m := range f.versions() {
		for _, t := range other.versions() {
			if m.version == t.version && m.version > newest {
				newest, same = m.version, m.hash == t.hash
			}
		}
	}
	return same
}

// Version returns the newest version for which f holds a hash, or 0 if f is empty or malformed.
func (f Fingerprint) Version() int {
	f = f.firstForm()
	if only, ok := parseVersion(string(f)); ok { // f holds a single version
		return only.version
	}
	newest := 0
	for _, v := range f.versions() {
		newest = max(newest, v.version)
	}
	return newest
}

type versionedHash struct {
	version int
	hash    string
}

// versions parses the comma-separated "version=hash" elements of f, and skips invalid ones.
func (f Fingerprint) versions() []versionedHash {
	out := make([]versionedHash, 0, 1+strings.Count(string(f), ","))
	for part := range strings.SplitSeq(string(f), ",") {
		v, ok := parseVersion(part)
		if !ok {
			continue
		}
		if slices.ContainsFunc(out, func(have versionedHash) bool { return have.version == v.version }) {
			return nil // two hashes for one version are malformed
		}
		out = append(out, v)
	}
	return out
}

// parseVersion parses one "version=hash" element of a fingerprint, and reports whether it is valid.
func parseVersion(part string) (versionedHash, bool) {
	v, hash, ok := strings.Cut(part, "=")
	n, err := strconv.Atoi(v)
	if !ok || err != nil || n < 1 || strconv.Itoa(n) != v || hash == "" || strings.ContainsRune(hash, ',') {
		return versionedHash{}, false
	}
	return versionedHash{n, hash}, true
}

// formSeparator separates the forms of a fingerprint that was hashed with several secrets.
const formSeparator = "|"

func (f Fingerprint) firstForm() Fingerprint {
	first, _, _ := strings.Cut(string(f), formSeparator)
	return Fingerprint(first)
}
