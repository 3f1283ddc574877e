package nats

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/url"
)

// maxToken is the longest group, encoded, that is used as a subject token as it
// is. Servers refuse control lines, subject included, over 4096 bytes.
const maxToken = 200

// escape percent-encodes the bytes that keep refuses, and '%'. Different strings
// stay different.
func escape(s string, keep func(c byte) bool) string {
	out := make([]byte, 0, len(s))
	for i := range len(s) {
		if c := s[i]; keep(c) && c != '%' {
			out = append(out, c)
		} else {
			out = fmt.Appendf(out, "%%%02X", c)
		}
	}
	return string(out)
}

// unescape undoes escape.
func unescape(s string) (string, error) { return url.PathUnescape(s) }

// headerValue encodes any bytes for a header, which would lose outer blanks and
// line ends. Visible ASCII stays as it is, so that the dedup id of a normal event
// is its id.
func headerValue(s string) string {
	return escape(s, func(c byte) bool { return c > 0x20 && c < 0x7f })
}

// subjectToken encodes any group as one subject token, different groups as
// different tokens. Long ones become a hash behind '~', which no other token
// begins with.
func subjectToken(group string) string {
	t := escape(group, func(c byte) bool {
		return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c >= '0' && c <= '9' || c == '-' || c == '_' || c == ':'
	})
	if len(t) <= maxToken {
		return t
	}
	sum := sha256.Sum256([]byte(group))
	return "~" + hex.EncodeToString(sum[:])
}
