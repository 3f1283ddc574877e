package emulator

import (
	"fmt"
	"regexp"
	"strings"
)

// clause is one condition of a search query. It matches objects whose status, or whose metadata key
// field if metadata is set, equals value.
type clause struct {
	field    string
	metadata bool
	value    string
}

// maxClauses is Stripe's limit on the conditions in one search query (docs.stripe.com/search).
const maxClauses = 10

// quoted matches a string in single or double quotes, in which a backslash escapes a quote or a backslash.
const quoted = `('(?:[^'\\]|\\['"\\])*'|"(?:[^"\\]|\\['"\\])*")`

var (
	nextClause = regexp.MustCompile(`^(?:metadata\[` + quoted + `\]|status):` + quoted + `( +AND +|$)`)
	unescaper  = strings.NewReplacer(`\\`, `\`, `\'`, `'`, `\"`, `"`)
)

func unquote(s string) string { return unescaper.Replace(s[1 : len(s)-1]) }

// parseQuery parses the supported subset of Stripe's search query language.
func parseQuery(q string) (out []clause, _ error) {
	for rest, more := strings.TrimSpace(q), true; more; {
		m := nextClause.FindStringSubmatch(rest)
		if m == nil || len(out) == maxClauses {
			return nil, fmt.Errorf("expected up to %d of metadata['name']:'value' and status:'value', joined by AND", maxClauses)
		}

		c := clause{metadata: m[1] != "", value: unquote(m[2])}
		if c.metadata {
			c.field = unquote(m[1])
		}
		out, rest, more = append(out, c), rest[len(m[0]):], m[3] != ""
	}
	return out, nil
}
