package idempotency

import (
	"github.com/retryproof/retryproof/internal/strictjson"
)

// Member is a top-level member of a JSON object.
//
// Like the API for driver authors, Member may change in a minor release.
type Member struct {
	Name  string // the member's name, with escapes decoded
	Value []byte // the member's value, as raw JSON
}

// Text returns the value of a string member. It reports false for other types.
func (m Member) Text() (string, bool) { return strictjson.DecodeString(m.Value) }

// ObjectMembers parses a JSON object strictly and returns its members in their original order.
//
// Use it in the decode function of [Serve] when two different bodies must never decode to the same
// input. Unlike encoding/json, it returns retrytype.CodeInvalid for duplicate names, invalid UTF-8
// and lone surrogates. It also rejects more than 128 levels of nesting and exponents beyond ±10⁹.
//
// Like the API for driver authors, ObjectMembers may change in a minor release.
func ObjectMembers(text []byte) ([]Member, error) {
	parsed, err := strictjson.ObjectMembers(text)
	if err != nil {
		return nil, err
	}

	members := make([]Member, len(parsed))
	for i, m := range parsed {
		members[i] = Member(m)
	}
	return members, nil
}
