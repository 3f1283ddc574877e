package postgres

import (
	"bytes"
	"fmt"
	"testing"
)

func FuzzDecodeBytea(f *testing.F) {
	for _, seed := range []string{"", `\`, `\x4`, `\400`, "a\\\x00\xff"} {
		f.Add([]byte(seed))
	}

	f.Fuzz(func(t *testing.T, data []byte) {
		decodeBytea(data) // Must not panic.

		var escaped []byte
		for _, b := range data {
			switch {
			case b == '\\':
				escaped = append(escaped, b, b)
			case b < ' ' || b > '~':
				escaped = fmt.Appendf(escaped, `\%03o`, b)
			default:
				escaped = append(escaped, b)
			}
		}

		for _, text := range [][]byte{escaped, fmt.Appendf(nil, `\x%x`, data)} {
			if got, ok := decodeBytea(text); !ok || !bytes.Equal(got, data) {
				t.Errorf("decodeBytea(%q) = %q, %v, want %q", text, got, ok, data)
			}
		}
	})
}
