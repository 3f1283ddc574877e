// Package clip cuts what others said, an error for the most part, to a text that
// every database takes and a person can read in one column.
package clip

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/retryproof/retryproof/internal/core"
)

// Reason is the most bytes that are kept of a reason.
const Reason = 500

// Text is s without zero bytes, at most so many bytes of it, in UTF-8: what is not
// becomes a question mark, and a character that the cut went through is left out.
func Text(s string, most int) string {
	s = strings.ToValidUTF8(strings.ReplaceAll(s, "\x00", ""), "?")
	if len(s) > most {
		s = strings.ToValidUTF8(s[:most], "")
	}
	return s
}

// Name is s for a column that tells things apart by it: what is too long, or no text, ends
// with a digest, so that two names stay two.
func Name(s string, most int) string {
	if Text(s, most) == s {
		return s
	}
	digest := "~" + string(core.Derive("cut", s))
	return Text(s, most-len(digest)) + digest
}

// Line is a text of others as it is shown to a person, in a terminal, a notification or
// a page: one line, without the characters that Unicode calls controls (Cc) and formats
// (Cf). Those move a terminal's cursor, or turn the words around them. A line's end and
// a tab become a blank.
func Line(s string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r):
			return ' '
		case unseen(r):
			return -1
		}
		return r
	}, strings.ToValidUTF8(s, "?"))
}

// Row is a line of a table for text/tabwriter, each cell as Line has it.
func Row(cells ...any) string {
	lines := make([]string, len(cells))
	for i, c := range cells {
		lines[i] = Line(fmt.Sprint(c))
	}
	return strings.Join(lines, "\t")
}

// JSON is a JSON text with the same meaning for a program that a terminal may show: what
// Line drops is written as an escape. Line's ends and tabs between the values stay.
func JSON(text []byte) []byte {
	var out []byte
	for _, r := range string(text) {
		switch {
		case !unseen(r) || r == '\n' || r == '\r' || r == '\t':
			out = append(out, string(r)...)
		case r > 0xffff:
			high, low := utf16.EncodeRune(r)
			out = fmt.Appendf(out, `\u%04x\u%04x`, high, low)
		default:
			out = fmt.Appendf(out, `\u%04x`, r)
		}
	}
	return out
}

func unseen(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Cf) }
