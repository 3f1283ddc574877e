package idempotency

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

	"github.com/retryproof/retryproof"
)

// maxJSONDepth is how many arrays and objects a value may be inside of.
const maxJSONDepth = 128

// CanonicalJSON gives every JSON text that means the same the same bytes:
//
//   - members are sorted by their names, which are compared exactly; white space is
//     dropped; the order of an array stays, since it is part of the meaning, and so does
//     the order of names that differ in upper and lower case only, since many decoders,
//     encoding/json among them, take the last of these for one member;
//   - numbers are compared by their exact decimal value: 3000, 3000.0 and 3e3
//     are one number, 30.00 and 30 are one, -0 is 0, and nothing is ever
//     rounded; a number and a string never are one;
//   - strings are compared by their code points, with escapes decoded; two
//     Unicode spellings of one word stay two strings.
//
// Refused, as NotDone with retryproof.CodeInvalid: bytes that are not UTF-8,
// escapes of lone surrogates, a member name that occurs twice in one object,
// anything that RFC 8259 does not allow, a byte order mark, a value inside more
// than 128 arrays and objects, and exponents beyond ±10⁹.
//
// Members named in ignore are left out: a plain name is a member of the
// outermost object, "/a/b" (RFC 6901) one further inside, through objects only.
// They are still checked.
func CanonicalJSON(text []byte, ignore ...string) ([]byte, error) {
	c := canonicalizer{in: text}
	if err := c.whole(ignoring(ignore)); err != nil {
		return nil, err
	}
	return c.out, nil
}

// Member is one member of the outermost object of a JSON text.
type Member struct {
	// Name is the member's name, with its escapes decoded.
	Name string
	// Value is the value's JSON as it was sent.
	Value []byte
}

// Text decodes a value that is a string; false for one that is not.
func (m Member) Text() (string, bool) {
	if !json.Valid(m.Value) || m.Value[0] != '"' {
		return "", false
	}
	c := canonicalizer{src: string(m.Value)}
	s, err := c.text()
	return s, err == nil && c.at == len(c.src)
}

// ObjectMembers returns the members of a JSON object, in the order in which they
// were sent. It refuses what [CanonicalJSON] refuses, and any text that is no object.
func ObjectMembers(text []byte) ([]Member, error) {
	c := canonicalizer{in: text, kept: make([]Member, 0, 8)}
	if err := c.whole(nil); err != nil {
		return nil, err
	}
	if c.out[0] != '{' {
		return nil, retryproof.Reject(retryproof.CodeInvalid, "the body must be a JSON object", nil)
	}
	return c.kept, nil
}

// canonicalizer walks a text whose syntax encoding/json has accepted. Decoding is not left to that
// package: it takes the last of two members with one name, and makes one character of all broken ones.
type canonicalizer struct {
	in  []byte
	src string // in, for the parts of it that are kept
	at  int
	out []byte
	// members are those of the objects that are being read, the outermost one's first.
	members []member
	// spare is where an object is written whose members are put in order.
	spare []byte
	// kept gathers the outermost object's members, unless it is nil.
	kept []Member
}

// member is one member of an object: out[from:to] is `"name":value`. Of one that is
// ignored nothing is written; its name still counts as seen.
type member struct {
	name string
	// folded is the name as a decoder reads it that does not tell upper from lower case.
	folded   string
	ignored  bool
	from, to int
}

// ignored says what does not count of a value: all of it, or some of its members.
type ignored struct {
	all     bool
	members map[string]*ignored
}

// ignoring reads the names and pointers that CanonicalJSON takes.
func ignoring(names []string) *ignored {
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

// member is what to ignore of a member's value, nil for nothing.
func (g *ignored) member(name string) *ignored {
	if g == nil {
		return nil
	}
	return g.members[name]
}

// whole reads the one value that the text is.
func (c *canonicalizer) whole(skip *ignored) error {
	if !json.Valid(c.in) {
		err := json.Unmarshal(c.in, new(json.RawMessage)) // says where and why
		if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
			c.at = int(syntax.Offset)
		}
		return c.bad("%v", err)
	}
	c.src, c.out = string(c.in), make([]byte, 0, len(c.in))
	return c.value(0, skip)
}

func (c *canonicalizer) bad(format string, args ...any) error {
	return &retryproof.Error{
		Outcome: retryproof.NotDone, Code: retryproof.CodeInvalid,
		Message: fmt.Sprintf("the body is not valid JSON at byte %d: ", c.at) + fmt.Sprintf(format, args...),
	}
}

// next goes on to the next value, name or closing bracket, and returns its first byte.
func (c *canonicalizer) next() byte {
	for b := c.src[c.at]; b <= ' ' || b == ',' || b == ':'; b = c.src[c.at] {
		c.at++
	}
	return c.src[c.at]
}

// span reads on for as long as the bytes are of a set.
func (c *canonicalizer) span(set string) string {
	from := c.at
	for c.at < len(c.src) && strings.IndexByte(set, c.src[c.at]) >= 0 {
		c.at++
	}
	return c.src[from:c.at]
}

func (c *canonicalizer) value(depth int, skip *ignored) error {
	if depth > maxJSONDepth {
		return c.bad("more than %d levels", maxJSONDepth)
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
		c.out = append(c.out, c.span("true"+"false"+"null")...)
		return nil
	}
	return c.number()
}

// bracket copies the one that stands next.
func (c *canonicalizer) bracket() {
	c.out = append(c.out, c.src[c.at])
	c.at++
}

// comma divides what follows from what was written since start.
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

// member reads one member and writes it, unless it is ignored.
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
	c.next()
	value := c.at
	if err := c.value(depth+1, skip); err != nil {
		return err
	}
	if c.kept != nil && depth == 0 {
		c.kept = append(c.kept, Member{name, c.in[value:c.at:c.at]})
	}
	if m.ignored = skip != nil && skip.all; m.ignored {
		c.out = c.out[:before] // its comma too
	}
	m.to = len(c.out)
	c.members = append(c.members, m)
	return nil
}

// sort puts the members that were written from start on in order, and refuses a
// name that occurs twice.
func (c *canonicalizer) sort(start int, members []member) error {
	byName := func(a, b member) int {
		return cmp.Or(strings.Compare(a.folded, b.folded), cmp.Compare(a.from, b.from))
	}
	inOrder := slices.IsSortedFunc(members, byName)
	if !inOrder {
		slices.SortFunc(members, byName)
	}
	if name, twice := repeated(members); twice {
		return c.bad("the member name %+.64q occurs twice in one object", name)
	}
	if inOrder {
		return nil
	}
	c.spare = append(c.spare[:0], c.out[start:]...)
	c.out = c.out[:start]
	for _, m := range members {
		if !m.ignored {
			c.comma(start)
			c.out = append(c.out, c.spare[m.from-start:m.to-start]...)
		}
	}
	return nil
}

// repeated finds a name that occurs twice among members that are in order.
func repeated(members []member) (string, bool) {
	var seen map[string]bool // of names that differ in case only, which are rare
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

// folded is equal for names that differ in upper and lower case only.
func folded(name string) string {
	lower := strings.ToLower(name)
	for i := range len(lower) {
		if lower[i] >= utf8.RuneSelf { // ſ is a small letter of S, and not what ToLower makes of it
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
	whole, fraction, _ := strings.Cut(c.span("0123456789."), ".")
	c.span("eE")
	exponent, err := strconv.Atoi(cmp.Or(c.span("+-0123456789"), "0"))
	if err != nil || exponent > maxExponent || exponent < -maxExponent {
		return c.bad("the exponent of a number is beyond ±%d", maxExponent)
	}
	digits := strings.TrimLeft(whole+fraction, "0")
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

// text reads a string, from its opening quote.
func (c *canonicalizer) text() (string, error) {
	c.at++
	var decoded []byte // up to the last escape; most have none
	for {
		plain := c.src[c.at:]
		plain = plain[:strings.IndexAny(plain, `"\`)]
		if !utf8.ValidString(plain) {
			return "", c.bad("a string is not UTF-8")
		}
		if c.at += len(plain); c.src[c.at] == '"' {
			c.at++
			return string(decoded) + plain, nil
		}
		r := c.escape()
		if utf16.IsSurrogate(r) { // a pair is one code point
			if r = utf16.DecodeRune(r, c.escape()); r == utf8.RuneError {
				return "", c.bad("a string has a lone surrogate")
			}
		}
		decoded = utf8.AppendRune(append(decoded, plain...), r)
	}
}

// escape reads one escape; 0 where there is none.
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
