package codec

import (
	"fmt"
	"strconv"
	"unicode/utf8"
)

// Redact returns the bytes that replace an operation's stored result v when an operator erases the
// caller's data: the output of v's MarshalRedacted method, or nil if it has none. A result type
// that can represent a failure needs that method, because a missing result is reported as a
// success.
func Redact[T any](v T) []byte {
	if r, ok := any(v).(interface{ MarshalRedacted() []byte }); ok {
		return r.MarshalRedacted()
	}
	return nil
}

var formats []func([]byte) []byte

// RegisterFormat registers a function that [Display] uses to convert one binary encoding to text.
// toText must return nil for data in any other encoding. Call RegisterFormat from an init function.
func RegisterFormat(toText func([]byte) []byte) { formats = append(formats, toText) }

// maxDisplayed is the number of bytes that Display shows.
const maxDisplayed = 16 << 10

// Display converts a stored value to text for an operator. It decodes the formats registered with
// [RegisterFormat], quotes other binary data, and truncates the text to 16 KiB.
func Display(data []byte) string {
	for _, toText := range formats {
		if text := toText(data); text != nil {
			data = text
			break
		}
	}

	text := string(data[:min(len(data), maxDisplayed)])
	if !utf8.Valid(data) {
		text = strconv.Quote(text)
	}
	if len(data) > maxDisplayed {
		text = fmt.Sprintf("%s… (%d bytes in total)", string([]rune(text)), len(data))
	}
	return text
}
