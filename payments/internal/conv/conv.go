// Package conv has the conversions that the packages of the payment service share.
package conv

import (
	"encoding/json"
	"strings"
	"unicode"
)

// Each returns the result of convert for each element. It never returns nil, so the result is
// encoded as a JSON array.
func Each[T, U any](all []T, convert func(T) U) []U {
	out := make([]U, len(all))
	for i, one := range all {
		out[i] = convert(one)
	}
	return out
}

// JSON encodes a value whose encoding cannot fail.
func JSON(v any) []byte {
	data, err := json.Marshal(v)
	if err != nil {
		panic("payments: encode JSON: " + err.Error())
	}
	return data
}

// Printable reduces untrusted text to one line without control and format characters, which could
// reorder the text around it on the screen.
func Printable(text string) string {
	return strings.Map(func(r rune) rune {
		switch {
		case unicode.IsSpace(r):
			return ' '
		case unicode.In(r, unicode.Cc, unicode.Cf):
			return -1
		}
		return r
	}, text)
}
