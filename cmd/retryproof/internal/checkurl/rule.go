package checkurl

import (
	"bytes"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/theory/jsonpath"
)

// A rule is a parsed value of --success, --in-progress or --rejected, and matches responses. Its
// text is a list of statuses, a condition on the body, or both:
//
//	200,201
//	4xx $.error.code == 'locked'
//	200 contains Thank you
type rule struct {
	statuses []string // HTTP statuses, such as 201 or 2xx; empty matches any
	// filter is the rule's JSONPath condition, or nil. The body matches if it selects any value.
	filter *jsonpath.Path
	text   string // a substring that the response body must contain
}

type rules []rule

var statusList = regexp.MustCompile(`^[1-5](\d\d|xx)(\s*,\s*[1-5](\d\d|xx))*(\s+|$)`)

// parseRule parses the text of a [rule]: an optional list of statuses, followed by "contains TEXT", a
// JSONPath condition or nothing.
func parseRule(text string) (rule, error) {
	text = strings.TrimSpace(text)
	statuses := statusList.FindString(text)
	condition := text[len(statuses):]

	r := rule{statuses: strings.Fields(strings.ReplaceAll(statuses, ",", " "))}
	if literal, ok := strings.CutPrefix(condition, "contains "); ok {
		r.text = strings.Trim(literal, ` '"`)
		return r, nil
	}
	if condition == "" && statuses != "" {
		return r, nil
	}

	// Evaluate the condition as a JSONPath filter on the members of the body. Inside a filter, $ still
	// means the whole body, so the filter selects every member if the condition holds, and none
	// otherwise.
	var err error
	r.filter, err = jsonpath.Parse("$[?" + condition + "]")
	if err != nil || !strings.Contains(condition, "$") {
		return r, fmt.Errorf(
			"invalid rule %q: expected HTTP status codes and an optional JSONPath condition on the response body, "+
				"such as 409 $.code == 'locked'",
			text)
	}

	return r, nil
}

// matches reports whether got has one of the rule's statuses, if it lists any, and satisfies its
// condition on the body.
func (r rule) matches(got response) bool {
	status := strconv.Itoa(got.status)
	listed := slices.Contains(r.statuses, status) || slices.Contains(r.statuses, status[:1]+"xx")
	if len(r.statuses) > 0 && !listed || !bytes.Contains(got.body, []byte(r.text)) {
		return false
	}
	if r.filter == nil {
		return true
	}

	var body any
	return json.Unmarshal(got.body, &body) == nil && len(r.filter.Select(body)) > 0
}

// cover2xx reports whether any of the user's response rules in rs can match a 2xx status.
func (rs rules) cover2xx() bool {
	return slices.ContainsFunc(rs, func(r rule) bool {
		return len(r.statuses) == 0 || slices.ContainsFunc(r.statuses, func(s string) bool { return s[0] == '2' })
	})
}

func (rs rules) match(got response) bool {
	return slices.ContainsFunc(rs, func(r rule) bool { return r.matches(got) })
}
