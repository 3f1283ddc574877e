package emulator

import (
	"errors"
	"fmt"
	"strings"
)

// clause is one condition of a search query. It matches objects whose named field, or metadata key
// if metadata is set, equals value.
type clause struct {
	field    string
	metadata bool
	value    string
}

// maxClauses is Stripe's limit on the conditions in one search query (docs.stripe.com/search).
const maxClauses = 10

// parseQuery parses the supported subset of Stripe's search query language:
// metadata['name']:'value' and status:'value', joined by AND. Quotes may be single
// or double; a backslash escapes a quote or a backslash.
func parseQuery(q string) ([]clause, error) {
	var out []clause
	rest := strings.TrimSpace(q)
	for {
		c, tail, err := parseClause(rest)
		if err != nil {
			return nil, err
		}
		if out = append(out, c); len(out) > maxClauses {
			return nil, fmt.Errorf("a query can have at most %d clauses", maxClauses)
		}
		rest = strings.TrimLeft(tail, " ")
		if rest == "" {
			return out, nil
		}
		next, ok := strings.CutPrefix(rest, "AND ")
		if !ok || rest == tail {
			return nil, fmt.Errorf("expected AND and another clause at %q", rest)
		}
		rest = strings.TrimLeft(next, " ")
	}
}

func parseClause(s string) (clause, string, error) {
	var c clause
	if tail, ok := strings.CutPrefix(s, "metadata["); ok {
		name, after, err := parseQuoted(tail)
		if err != nil {
			return c, "", err
		}
		after, ok = strings.CutPrefix(after, "]")
		if !ok || name == "" {
			return c, "", errors.New("expected metadata['name']")
		}
		c.field, c.metadata, s = name, true, after
	} else if tail, ok := strings.CutPrefix(s, "status"); ok {
		c.field, s = "status", tail
	} else {
		return c, "", fmt.Errorf("expected metadata['name'] or status at %q: other fields are not supported", s)
	}

	s, ok := strings.CutPrefix(s, ":")
	if !ok {
		return c, "", errors.New("expected ':' after the search field: only equality is supported")
	}

	value, tail, err := parseQuoted(s)
	c.value = value
	return c, tail, err
}

// parseQuoted parses the quoted string at the start of s and returns it with the remaining input.
func parseQuoted(s string) (text, tail string, err error) {
	if s == "" || (s[0] != '\'' && s[0] != '"') {
		return "", "", errors.New("expected a metadata name or search value in quotes")
	}
	var b strings.Builder
	for i := 1; i < len(s); i++ {
		switch s[i] {
		case s[0]:
			return b.String(), s[i+1:], nil
		case '\\':
			i++
			if i == len(s) || !strings.ContainsRune(`'"\`, rune(s[i])) {
				return "", "", errors.New("a backslash may escape a quote or a backslash only")
			}
		}
		b.WriteByte(s[i])
	}
	return "", "", errors.New("unterminated string")
}
