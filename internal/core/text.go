package core

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"
)

// Text that comes from outside may hold what a database refuses. Every store keeps the
// same: UTF-8 without a zero byte, in which PostgreSQL is the strictest. What is refused is
// refused before a store is asked; what must not be lost, such as a processor's id of a
// charge, is escaped where it comes in, with [EscapeID].

// MaxIDBytes is the longest name that a store finds a thing by: the id of a guard, the id
// and the group of an event, each part of an inbox key, the account and the ref of a
// posting, and the like. Derived ids are far shorter.
const MaxIDBytes = 512

// IsText reports whether every store can keep the texts: they are UTF-8 without a zero byte.
func IsText(texts ...string) bool {
	return !slices.ContainsFunc(texts, func(s string) bool { return !utf8.ValidString(s) || strings.IndexByte(s, 0) >= 0 })
}

// CheckText refuses what [IsText] does not accept, NotDone with [CodeInvalid]. what names
// the texts, for the message.
func CheckText(what string, texts ...string) error {
	if IsText(texts...) {
		return nil
	}
	return &Error{Outcome: NotDone, Code: CodeInvalid, Message: what + " is not valid text: it has a zero byte, or is not UTF-8"}
}

// CheckIDs refuses ids that are no text or longer than [MaxIDBytes], NotDone with
// [CodeInvalid]. what names them, for the message.
func CheckIDs(what string, ids ...string) error {
	for _, id := range ids {
		if len(id) > MaxIDBytes {
			return &Error{Outcome: NotDone, Code: CodeInvalid, Message: fmt.Sprintf("%s is longer than %d bytes", what, MaxIDBytes)}
		}
	}
	return CheckText(what, ids...)
}

// EscapeID is a name from outside as every store can keep it, so that an effect is never
// stuck with what it was told. Text of up to [MaxIDBytes] bytes is itself. Anything else,
// and what begins with a quotation mark, is written as a quoted string of Go, "ch_1\x00",
// and a quoted string that is too long as its beginning and a digest. Two names never have
// one escape.
func EscapeID(s string) string {
	if len(s) <= MaxIDBytes && IsText(s) && !strings.HasPrefix(s, `"`) {
		return s
	}
	const most = MaxIDBytes / 2 // leaves room for names that are derived from it
	quoted := strconv.QuoteToASCII(s)
	if len(quoted) <= most {
		return quoted
	}
	sum := digest("long-id", s)
	return quoted[:most-len(sum)-1] + "~" + string(sum[:])
}

// UnescapeID is the name that [EscapeID] was given, to tell it to those who know it by that
// name; false when it was too long to be kept whole.
func UnescapeID(s string) (string, bool) {
	if !strings.HasPrefix(s, `"`) {
		return s, true
	}
	original, err := strconv.Unquote(s)
	return original, err == nil
}
