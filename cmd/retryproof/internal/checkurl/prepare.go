package checkurl

import (
	"regexp"
	"strings"
)

// This file has --prepare, which creates what a request uses up, such as a cart.

// preparedNumber stands for {prepared} in a body. As a number it is valid JSON with or without
// quotes, so a body such as {"cart":{prepared}} can be parsed and changed like any other.
const preparedNumber = "7203985561408817326"

const prepareHint = "if each request uses something up, such as a cart, create that with --prepare"

// preparedValue matches an ID. It excludes what would need escaping in JSON or in --count-command,
// because the value usually comes from the server.
var preparedValue = regexp.MustCompile(`^[\w.,:@%=+/-]+$`)

func hasPrepared(text string) bool {
	return strings.Contains(text, preparedMark) || strings.Contains(text, preparedNumber)
}

// validatePrepare checks that --prepare and its placeholder are used together.
func (r *recipe) validatePrepare() {
	inRequest := r.contains(preparedMark) || r.contains(preparedNumber)
	elsewhere := hasPrepared(r.OtherURL + r.OtherBody + r.Count + r.Select + r.CountBy)
	if r.Prepare == "" {
		r.source.Require(!inRequest && !elsewhere, "prepare", "is required to fill in %s", preparedMark)
		return
	}

	r.source.Require(inRequest, "prepare", "its output is not used; put %s in the URL or body", preparedMark)
	r.source.Check("prepare", checkShell(r.Prepare))
}

// prepare runs --prepare, if it is set, for the request with the given {unique} value. It returns the
// value of {prepared}, or stops the whole check.
func (p *prober) prepare(unique string) string {
	if p.Prepare == "" {
		return ""
	}

	var stdout, stderr strings.Builder
	err := p.shell(p.ctx, strings.ReplaceAll(p.Prepare, uniqueMark, unique), &stdout, &stderr)
	value := strings.TrimSpace(stdout.String())
	fail := func(problem string) {
		stop(fatalf("--prepare %s; its output was %.500q, and its error output %.500q",
			problem, value, strings.TrimSpace(stderr.String())))
	}

	if err != nil {
		fail("failed: " + err.Error())
	}
	if !preparedValue.MatchString(value) || value == "null" { // jq prints null for a missing field
		fail("must print only an ID, without quotes or spaces")
	}
	for _, earlier := range p.prepared { // order: independent
		if value == earlier {
			fail("must print a new ID each time, because several requests run concurrently")
		}
	}

	p.prepared[unique] = value
	return value
}

// echoesPrepared reports whether a response's value only repeats what was prepared for r.
func (r request) echoesPrepared(value string) bool {
	return r.prepared != "" && refersTo(value, r.prepared)
}
