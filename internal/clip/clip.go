// Package clip sanitizes and truncates untrusted text for storage and display.
package clip

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf16"

	"github.com/retryproof/retryproof/retrytype"
)

// Reason is the size limit, in bytes, of a stored error message.
const Reason = 500

// Text removes NUL bytes, replaces invalid UTF-8 with '?', and truncates to at most limit bytes at
// a character boundary.
func Text(s string, limit int) string {
	s = strings.ToValidUTF8(strings.ReplaceAll(s, "\x00", ""), "?")
	if len(s) > limit {
		s = strings.ToValidUTF8(s[:limit], "")
	}
	return s
}

// Name sanitizes and truncates s like [Text], but appends a digest if s was changed, so that
// distinct names stay distinct.
func Name(s string, limit int) string {
	if Text(s, limit) == s {
		return s
	}
	digest := "~" + string(retrytype.Derive("cut", s))
	return Text(s, limit-len(digest)) + digest
}

// Line makes s safe to display on one line. It replaces whitespace with spaces, and removes control
// (Cc) and format (Cf) characters, which can move a terminal's cursor or reverse text.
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

// Row formats cells for text/tabwriter, applying [Line] to each.
func Row(cells ...any) string {
	lines := make([]string, len(cells))
	for i, c := range cells {
		lines[i] = Line(fmt.Sprint(c))
	}
	return strings.Join(lines, "\t")
}

// JSON rewrites the control and format characters in JSON text as \u escapes, so that it is safe to
// display. The decoded values and the indentation are unchanged.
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
