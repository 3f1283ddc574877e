// Package strictjson parses JSON that has only one interpretation, and rewrites it in the canonical
// form by which requests are compared.
package strictjson

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/retryproof/retryproof/retrytype"
)

// maxJSONDepth limits the nesting of arrays and objects.
const maxJSONDepth = 128

// Canonical returns the same bytes for all equivalent JSON texts:
//
//   - Whitespace is removed and members are sorted by name. Array order is preserved. So is the
//     order of names that differ only in case, because decoders such as encoding/json treat them
//     as one member and use the last.
//   - Numbers are compared by exact decimal value, without rounding: 3000, 3000.0 and 3e3 are
//     equal, and -0 equals 0. A number never equals a string.
//   - Strings are compared by code point after decoding escapes, without Unicode normalization.
//
// It returns retrytype.CodeInvalid for anything RFC 8259 forbids, invalid UTF-8, lone surrogates,
// duplicate member names, a byte order mark, more than 128 levels of nesting, and exponents
// beyond ±10⁹.
//
// Members in ignore are validated but omitted. Each is a top-level name or a JSON Pointer such as
// "/a/b" (RFC 6901). Pointers cannot traverse arrays.
func Canonical(text []byte, ignore ...string) ([]byte, error) {
	c := canonicalizer{in: text}
	if err := c.parse(parseIgnored(ignore)); err != nil {
		return nil, err
	}
	return c.out, nil
}

// Member is a top-level member of a JSON object.
type Member struct {
	Name  string // the member's name, with escapes decoded
	Value []byte // the member's value, as raw JSON
}

// DecodeString decodes a JSON string as strictly as [Canonical]. It reports false for any
// other value.
func DecodeString(value []byte) (string, bool) {
	if !json.Valid(value) || value[0] != '"' {
		return "", false
	}

	c := canonicalizer{src: string(value)}
	s, err := c.text()
	return s, err == nil && c.at == len(c.src)
}

// ObjectMembers returns the members of a JSON object in their original order. It rejects other
// JSON values and everything that [Canonical] rejects.
func ObjectMembers(text []byte) ([]Member, error) {
	c := canonicalizer{in: text, topLevel: make([]Member, 0, 8)}
	if err := c.parse(nil); err != nil {
		return nil, err
	}
	if c.out[0] != '{' {
		return nil, retrytype.Reject(retrytype.CodeInvalid, "the body must be a JSON object", nil)
	}
	return c.topLevel, nil
}

// canonicalizer rewrites JSON text, which encoding/json has validated, in canonical form. It does
// its own decoding because encoding/json silently accepts duplicate names and replaces invalid
// characters with U+FFFD.
type canonicalizer struct {
	in  []byte
	src string // the input as a string, so that substrings need no allocation
	at  int
	out []byte

	members  []member // members of the objects being parsed, outermost first
	scratch  []byte   // buffer for reordering members
	topLevel []Member // if not nil, receives the members of the top-level object
}

// member is an object member, written as `"name":value` at out[from:to]. An ignored member is not
// written but still takes part in the duplicate check.
type member struct {
	name     string
	folded   string // name with its case folded, as a case-insensitive JSON decoder compares it
	ignored  bool
	from, to int
}

// ignored is a tree of the JSON members to omit from the canonical form. Each node omits either its
// whole value or some of that value's members.
type ignored struct {
	all     bool
	members map[string]*ignored
}

// parseIgnored builds the tree of members to omit from a list of top-level names and JSON Pointers.
func parseIgnored(names []string) *ignored {
	if len(names) == 0 {
		return nil
	}
	var top ignored
	for _, name := range names {
		at, tokens := &top, []string{name}
		if strings.HasPrefix(name, "/") {
			tokens = strings.Split(name[1:], "/")
			for i, token := range tokens {
				tokens[i] = strings.ReplaceAll(strings.ReplaceAll(token, "~1", "/"), "~0", "~")
			}
		}
		for _, token := range tokens {
			if at.members == nil {
				at.members = map[string]*ignored{}
			}
			if at.members[token] == nil {
				at.members[token] = new(ignored)
			}
			at = at.members[token]
		}
		at.all = true
	}
	return &top
}

// member returns the subtree for the named member, or nil if nothing in it is ignored.
func (g *ignored) member(name string) *ignored {
	if g == nil {
		return nil
	}
	return g.members[name]
}

// parse validates the JSON in c.in and writes its canonical form to c.out, omitting the members in
// skip.
func (c *canonicalizer) parse(skip *ignored) error {
	if !json.Valid(c.in) {
		err := json.Unmarshal(c.in, new(json.RawMessage)) // for the offset and the reason
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			c.at = int(syntax.Offset)
		}
		return c.syntaxError("%v", err)
	}
	c.src, c.out = string(c.in), make([]byte, 0, len(c.in))
	return c.value(0, skip)
}

func (c *canonicalizer) syntaxError(format string, args ...any) error {
	position := fmt.Sprintf("the body is not valid JSON at byte %d: ", c.at)
	return retrytype.Reject(retrytype.CodeInvalid, position+fmt.Sprintf(format, args...), nil)
}

// next skips whitespace, commas and colons in the JSON input, and returns the first byte of the
// next value, name or closing bracket.
func (c *canonicalizer) next() byte {
	for b := c.src[c.at]; b <= ' ' || b == ',' || b == ':'; b = c.src[c.at] {
		c.at++
	}
	return c.src[c.at]
}

// span consumes and returns the longest run of bytes that are in set.
func (c *canonicalizer) span(set string) string {
	from := c.at
	for c.at < len(c.src) && strings.IndexByte(set, c.src[c.at]) >= 0 {
		c.at++
	}
	return c.src[from:c.at]
}

// value rewrites the next JSON value, which is nested depth levels deep, and omits the members in
// skip.
func (c *canonicalizer) value(depth int, skip *ignored) error {
	if depth > maxJSONDepth {
		return c.syntaxError("more than %d levels of nesting", maxJSONDepth)
	}
	switch c.next() {
	case '{':
		return c.object(depth, skip)
	case '[':
		return c.array(depth)
	case '"':
		s, err := c.text()
		c.out = appendText(c.out, s)
		return err
	case 't', 'f', 'n':
		// The input is valid JSON, so a run of these letters is exactly one literal.
		c.out = append(c.out, c.span("true"+"false"+"null")...)
		return nil
	}
	return c.number()
}

// bracket copies the bracket or brace at the current input position to the output.
func (c *canonicalizer) bracket() {
	c.out = append(c.out, c.src[c.at])
	c.at++
}

// comma appends a comma to the output, unless nothing has been written since offset start.
func (c *canonicalizer) comma(start int) {
	if len(c.out) > start {
		c.out = append(c.out, ',')
	}
}

func (c *canonicalizer) array(depth int) error {
	c.bracket()
	for start := len(c.out); c.next() != ']'; {
		c.comma(start)
		// Ignored members are reached through objects only.
		if err := c.value(depth+1, nil); err != nil {
			return err
		}
	}
	c.bracket()
	return nil
}

// object rewrites the object at the current position, with its members sorted by name. c.members is
// a stack, on which this object's members follow those of the enclosing objects.
func (c *canonicalizer) object(depth int, skip *ignored) error {
	c.bracket()
	start, first := len(c.out), len(c.members)
	for c.next() != '}' {
		if err := c.member(depth, skip, start); err != nil {
			return err
		}
	}
	if err := c.sort(start, c.members[first:]); err != nil {
		return err
	}
	c.members = c.members[:first]
	c.bracket()
	return nil
}

// member reads one member of a JSON object and appends its canonical form to the output, unless
// skip marks it as ignored.
//
// start is the offset in c.out at which the object's members begin.
func (c *canonicalizer) member(depth int, skip *ignored, start int) error {
	name, err := c.text()
	if err != nil {
		return err
	}

	before := len(c.out)
	c.comma(start)
	m := member{name: name, folded: folded(name), from: len(c.out)}
	c.out = append(appendText(c.out, name), ':')
	skip = skip.member(name)
	c.next() // skips the colon
	value := c.at
	if err := c.value(depth+1, skip); err != nil {
		return err
	}

	if c.topLevel != nil && depth == 0 {
		c.topLevel = append(c.topLevel, Member{Name: name, Value: c.in[value:c.at:c.at]})
	}
	if m.ignored = skip != nil && skip.all; m.ignored {
		c.out = c.out[:before] // its comma too
	}
	m.to = len(c.out)
	c.members = append(c.members, m)
	return nil
}

// sort reorders by name the object members that were written to the output from offset start. It
// returns an error for a duplicate name.
func (c *canonicalizer) sort(start int, members []member) error {
	byName := func(a, b member) int {
		return cmp.Or(strings.Compare(a.folded, b.folded), cmp.Compare(a.from, b.from))
	}
	inOrder := slices.IsSortedFunc(members, byName)
	if !inOrder {
		slices.SortFunc(members, byName)
	}
	if name, twice := findDuplicate(members); twice {
		return c.syntaxError("the member name %+.64q occurs twice in one object", name)
	}
	if inOrder {
		return nil
	}

	c.scratch = append(c.scratch[:0], c.out[start:]...)
	c.out = c.out[:start]
	for _, m := range members {
		if !m.ignored {
			c.comma(start)
			c.out = append(c.out, c.scratch[m.from-start:m.to-start]...)
		}
	}
	return nil
}

// findDuplicate returns a name that occurs twice among the members of one JSON object, or false if
// there is none. members must be sorted by their folded names.
func findDuplicate(members []member) (string, bool) {
	var seen map[string]bool // allocated only in the rare case that folded names are equal
	for i := 1; i < len(members); i++ {
		name, before := members[i].name, members[i-1].name
		if members[i].folded != members[i-1].folded {
			continue
		}
		if seen == nil {
			seen = map[string]bool{}
		}
		if seen[before] = true; seen[name] {
			return name, true
		}
	}
	return "", false
}

// folded returns the same string for names that differ only in case.
func folded(name string) string {
	lower := strings.ToLower(name)
	for i := range len(lower) {
		if lower[i] >= utf8.RuneSelf { // ToLower alone does not map "ſ" to "s"
			return strings.ToLower(strings.ToUpper(name))
		}
	}
	return lower
}

// maxExponent bounds the exponent of a number, so that two exponents can be
// added without overflow.
const maxExponent = 1_000_000_000

// number reads a number and writes its exact value as digits and exponent:
// "3e3" for 3000, 3000.0 and 3e3.
func (c *canonicalizer) number() error {
	sign := c.span("-")
	integer, fraction, _ := strings.Cut(c.span("0123456789."), ".")
	c.span("eE") // skips the marker of an exponent, if any
	exponent, err := strconv.Atoi(cmp.Or(c.span("+-0123456789"), "0"))
	if err != nil || exponent > maxExponent || exponent < -maxExponent {
		return c.syntaxError("the exponent of a number is beyond ±%d", maxExponent)
	}

	digits := strings.TrimLeft(integer+fraction, "0")
	exponent -= len(fraction)
	short := strings.TrimRight(digits, "0")
	exponent += len(digits) - len(short)
	if short == "" {
		c.out = append(c.out, '0')
		return nil
	}

	c.out = append(c.out, sign...)
	c.out = append(c.out, short...)
	if exponent != 0 {
		c.out = append(c.out, 'e')
		c.out = strconv.AppendInt(c.out, int64(exponent), 10)
	}
	return nil
}

// text decodes the JSON string whose opening quote is at the current position.
func (c *canonicalizer) text() (string, error) {
	c.at++
	var decoded []byte // the prefix up to the last escape; usually empty
	for {
		plain := c.src[c.at:]
		plain = plain[:strings.IndexAny(plain, `"\`)]
		if !utf8.ValidString(plain) {
			return "", c.syntaxError("a string is not UTF-8")
		}
		if c.at += len(plain); c.src[c.at] == '"' {
			c.at++
			return string(decoded) + plain, nil
		}
		r := c.escape()
		if utf16.IsSurrogate(r) { // a pair is one code point
			if r = utf16.DecodeRune(r, c.escape()); r == utf8.RuneError {
				return "", c.syntaxError("a string has an unpaired UTF-16 surrogate escape")
			}
		}
		decoded = utf8.AppendRune(append(decoded, plain...), r)
	}
}

// escape parses one escape sequence, or returns 0 if there is none at the current position.
func (c *canonicalizer) escape() rune {
	if c.src[c.at] != '\\' {
		return 0
	}
	c.at += len(`\n`)
	if i := strings.IndexByte(`"\/bfnrt`, c.src[c.at-1]); i >= 0 {
		return rune("\"\\/\b\f\n\r\t"[i])
	}
	n, _ := strconv.ParseUint(c.src[c.at:c.at+4], 16, 16) // \u and four digits
	c.at += 4
	return rune(n)
}

// appendText writes a string with the fewest escapes that JSON allows.
func appendText(out []byte, s string) []byte {
	out = append(out, '"')
	for i := range len(s) {
		switch b := s[i]; {
		case b == '"' || b == '\\':
			out = append(out, '\\', b)
		case b < 0x20:
			out = append(out, '\\', 'u', '0', '0', "0123456789abcdef"[b>>4], "0123456789abcdef"[b&15])
		default:
			out = append(out, b)
		}
	}
	return append(out, '"')
}
