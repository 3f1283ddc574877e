package retrytype

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Every store accepts the same text as PostgreSQL, the strictest: UTF-8 without NUL bytes. Other
// input is rejected before it reaches a store or, if it must not be lost, escaped with [EscapeID].

// MaxIDBytes is the maximum length of a string that the database indexes, such as an operation ID,
// an event ID or an event's ordering key (Group).
const MaxIDBytes = 512

// isText reports whether all texts are UTF-8 without NUL bytes.
func isText(texts ...string) bool {
	return !slices.ContainsFunc(texts, func(s string) bool { return !utf8.ValidString(s) || strings.IndexByte(s, 0) >= 0 })
}

// CheckText returns a [CodeInvalid] error unless all texts are UTF-8 without NUL bytes. what
// describes them in the error message.
//
// Like the API for driver authors, CheckText may change in a minor release.
func CheckText(what string, texts ...string) error {
	if isText(texts...) {
		return nil
	}
	return Reject(CodeInvalid, what+" is not valid text; use UTF-8 without NUL bytes", nil)
}

// CheckIDs returns a [CodeInvalid] error if one of ids is longer than [MaxIDBytes] or is not UTF-8
// without NUL bytes. what describes them in the error message.
//
// Like the API for driver authors, CheckIDs may change in a minor release.
func CheckIDs(what string, ids ...string) error {
	for _, id := range ids {
		if len(id) > MaxIDBytes {
			return &Error{Outcome: NotDone, Code: CodeInvalid, Message: fmt.Sprintf("%s is longer than %d bytes", what, MaxIDBytes)}
		}
	}
	return CheckText(what, ids...)
}

// EscapeID makes an external identifier storable, keeping distinct inputs distinct. Valid text of
// up to [MaxIDBytes] is unchanged unless it starts with a quotation mark. Anything else is quoted
// in Go syntax and, if it is too long, truncated and followed by a digest.
//
// Like the API for driver authors, EscapeID may change in a minor release.
func EscapeID(s string) string {
	if len(s) <= MaxIDBytes && isText(s) && !strings.HasPrefix(s, `"`) {
		return s
	}
	const most = MaxIDBytes / 2 // leaves room for IDs that are derived from the result
	quoted := strconv.QuoteToASCII(s)
	if len(quoted) <= most {
		return quoted
	}
	sum := digest("long-id", s)
	return quoted[:most-len(sum)-1] + "~" + string(sum[:])
}

// UnescapeID reverses [EscapeID]. It reports false if the identifier was truncated.
//
// Like the API for driver authors, UnescapeID may change in a minor release.
func UnescapeID(s string) (string, bool) {
	if !strings.HasPrefix(s, `"`) {
		return s, true
	}
	original, err := strconv.Unquote(s)
	return original, err == nil
}
