package checkurl

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/retryproof/retryproof/cmd/internal/cli"
	"github.com/retryproof/retryproof/cmd/retryproof/internal/yamlfile"
)

// validate checks the description of the request to test and the checker's other settings, and
// applies the defaults. literalFields are NAME=VALUE multipart form fields whose values are never
// read from a file.
func (r *recipe) validate(literalFields []string) error {
	if err := r.validateRequest(); err != nil {
		return err
	}
	if err := r.validateBody(literalFields); err != nil {
		return err
	}

	for _, step := range []func() error{
		r.placeKey,
		r.validateCounter,
		r.validateResponses,
		r.validateExperiments,
	} {
		if err := step(); err != nil {
			return err
		}
	}

	return nil
}

func (r *recipe) validateRequest() error {
	if !strings.Contains(r.URL, "://") { // as curl does
		r.URL = "http://" + r.URL
	}

	u, err := url.Parse(r.URL)
	if err != nil || u.Hostname() == "" || u.Scheme != "http" && u.Scheme != "https" ||
		strings.Contains(r.URL, " ") {
		return r.errorf("url", "%q is not an http or https URL", cli.Redacted(r.URL))
	}
	if err := checkPlaceholders(r.URL); err != nil {
		return r.errorf("url", "%w", err)
	}
	r.target = u

	r.Method = strings.ToUpper(cmp.Or(r.Method, http.MethodPost))
	if !httpToken.MatchString(r.Method) {
		return r.errorf("method", "%q is not an HTTP method", r.Method)
	}

	for field, all := range map[string]headers{"headers": r.Headers, "other_caller": r.OtherCaller, "same_caller": r.SameCaller} { // order: independent
		for name, value := range all { // order: independent
			r.source.Check(field+"."+name, checkHeader(name, value))
		}
	}

	// Pasted values of these would be wrong for the requests that the checker builds.
	for _, name := range []string{"Content-Length", "Accept-Encoding", "Connection", "Expect"} {
		delete(r.Headers, name)
	}

	return r.source.Err()
}

func (r *recipe) validateBody(literalFields []string) (err error) {
	if len(r.Form)+len(literalFields) > 0 {
		if r.Body != "" {
			return r.errorf("form", "cannot be combined with a request body (--data); use one of them")
		}
		if r.Body, err = multipartBody(r.Form, literalFields, r.dirOf("form")); err != nil {
			return r.errorf("form", "%w", err)
		}
		r.Headers["Content-Type"] = "multipart/form-data; boundary=" + boundary
	}

	for _, b := range []struct {
		field string
		text  *string
	}{{"body", &r.Body}, {"other_body", &r.OtherBody}} {
		if *b.text, err = fileOr(*b.text, r.dirOf(b.field)); err != nil {
			return r.errorf(b.field, "%w", err)
		}
		if err := checkBody(*b.text, r.Headers["Content-Type"]); err != nil {
			return r.errorf(b.field, "%w", err)
		}
	}

	if r.OtherBody != "" && r.OtherBody == r.Body {
		return r.errorf("other_body", "must differ from the main request body (--data)")
	}

	switch {
	case r.Headers["Content-Type"] != "" || r.Body == "":
	case json.Valid([]byte(r.Body)):
		r.Headers["Content-Type"] = "application/json"
	default:
		r.Headers["Content-Type"] = "application/x-www-form-urlencoded" // as curl does
	}

	return nil
}

// checkBody rejects misspelled placeholders, and malformed JSON where JSON is evidently intended.
func checkBody(body, contentType string) error {
	if err := checkPlaceholders(body); err != nil {
		return err
	}

	declared := strings.Contains(contentType, "/json") || strings.Contains(contentType, "+json")
	implied := contentType == "" && strings.HasPrefix(body, "{") && !strings.HasPrefix(body, uniqueMark)
	var syntax *json.SyntaxError
	if body != "" && (declared || implied) && errors.As(json.Unmarshal([]byte(body), new(any)), &syntax) {
		return fmt.Errorf("invalid JSON at byte %d: %w", syntax.Offset, syntax)
	}

	return nil
}

// keyHeader matches the IETF draft's header, and its older form with the prefix X-.
var keyHeader = regexp.MustCompile(`^(X-)?Idempotency-Key$`)

// placeKey ensures that the request contains the {key} placeholder, so that each request can get
// its own idempotency key. It uses the header named by --key-header, or else replaces the constant
// key of a pasted curl command, or else adds an Idempotency-Key header.
func (r *recipe) placeKey() error {
	if r.KeyHeader != "" {
		if !httpToken.MatchString(r.KeyHeader) {
			return r.errorf("key_header", "%q is not a valid header name", r.KeyHeader)
		}
		if name := http.CanonicalHeaderKey(r.KeyHeader); !strings.Contains(r.Headers[name], keyMark) {
			r.Headers[name] = keyMark
		}
	}

	for name := range r.Headers { // order: independent
		if keyHeader.MatchString(name) && !r.contains(keyMark) {
			r.Headers[name] = keyMark
		}
	}
	if !r.contains(keyMark) {
		r.Headers["Idempotency-Key"] = keyMark
	}

	if r.OtherBody != "" && strings.Contains(r.Body, keyMark) && !strings.Contains(r.OtherBody, keyMark) {
		return r.errorf("other_body",
			"must contain the idempotency key placeholder %s, because the main request body does", keyMark)
	}

	r.KeyHeader = ""
	if !strings.Contains(r.URL+r.Body, keyMark) {
		for _, name := range slices.Sorted(maps.Keys(r.Headers)) {
			if strings.Contains(r.Headers[name], keyMark) {
				r.KeyHeader = name
			}
		}
	}

	return nil
}

// contains reports whether the request's URL, body or a header contains mark, a placeholder such as
// {key}.
func (r *recipe) contains(mark string) bool {
	parts := slices.AppendSeq([]string{r.URL, r.Body}, maps.Values(r.Headers))
	return strings.Contains(strings.Join(parts, " "), mark)
}

func (r *recipe) validateCounter() error {
	r.Count = strings.TrimPrefix(r.Count, "GET ")
	if list, ok := strings.CutSuffix(r.Select, ".length()"); ok { // common, but not in RFC 9535
		r.Select = list + "[*]"
	}

	if r.Count != "" && r.CountBy != "" {
		return r.errorf("count_command", "cannot be combined with --count; use one way to count records")
	}
	if r.Select != "" && r.Count == "" {
		return r.errorf("select", "requires --count (count in a recipe file), because --select is a JSONPath "+
			"that picks the records to count out of the response from the --count URL")
	}
	if r.source.JSONPath("select", r.Select); r.source.Err() != nil {
		return r.source.Err()
	}

	u, err := r.target.Parse(r.Count)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || strings.Contains(r.Count, " ") {
		return r.errorf("count", "%q is not a path or an http or https URL", cli.Redacted(r.Count))
	}

	for _, f := range [][2]string{{"count", r.Count}, {"select", r.Select}, {"count_command", r.CountBy}} {
		if err := checkPlaceholders(f[1]); err != nil {
			return r.errorf(f[0], "%w", err)
		}
		if strings.Contains(f[1], keyMark) {
			return r.errorf(f[0], "filtering by %s can hide duplicates when records are counted; "+
				"filter by %s instead", keyMark, uniqueMark)
		}
		if strings.Contains(f[1], uniqueMark) && !r.contains(uniqueMark) {
			return r.errorf(f[0], "uses %s, but the request does not; "+
				"put that placeholder in a request field that the server stores", uniqueMark)
		}
	}

	return nil
}

func (r *recipe) validateResponses() error {
	definedIn := map[string]string{}
	for _, list := range []struct {
		field  string
		texts  []string
		parsed *rules
	}{
		{"success", r.Success, &r.success},
		{"in_progress", r.InProgress, &r.inProgress},
		{"rejected", r.Rejected, &r.rejected},
	} {
		for i, text := range list.texts {
			parsed, err := parseRule(text)
			if other := definedIn[text]; other != "" && other != list.field {
				err = fmt.Errorf("%q is also listed under %s; a response can have only one meaning, "+
					"so add a condition on the response body to one of the two rules", text, other)
			}
			if err != nil {
				return r.source.Wrap(yamlfile.Index(list.field, i), err)
			}

			definedIn[text] = list.field
			*list.parsed = append(*list.parsed, parsed)
		}
	}

	return nil
}

func (r *recipe) validateExperiments() error {
	switch {
	case r.Outage != "" && r.Repair == "":
		return r.errorf("outage", "--outage and --repair must be used together")
	case r.Outage == "" && r.Repair != "":
		return r.errorf("repair", "--outage and --repair must be used together")
	case r.Wait < 0:
		return r.errorf("wait", "must not be negative")
	case r.Lifetime < 0:
		return r.errorf("lifetime", "must not be negative")
	case r.repeatsHeaders(r.OtherCaller):
		return r.errorf("other_caller",
			"must differ from the main request's headers (-H); pass another user's credential")
	case len(r.OtherCaller) > 0 && len(r.Headers.with(r.OtherCaller)) == len(r.Headers)+len(r.OtherCaller) && len(r.callerHeaders()) > 0:
		return r.errorf("other_caller", "replaces none of the request's headers, so the server may see the same user; "+
			"give the one that identifies the user another value, or an empty one")
	case r.repeatsHeaders(r.SameCaller):
		return r.errorf("same_caller",
			"must differ from the main request's headers (-H); pass a second credential of the same user")
	}

	if r.OtherURL != "" {
		if strings.HasPrefix(r.OtherURL, "/") {
			r.OtherURL = origin(r.target) + r.OtherURL
		}
		if u, err := url.Parse(r.OtherURL); err != nil || origin(u) != origin(r.target) || r.OtherURL == r.URL {
			return r.errorf("other_url", "expected a different path from that of the tested URL, on the same origin %s", origin(r.target))
		}
	}

	for _, f := range [][2]string{
		{"count_command", r.CountBy},
		{"outage", r.Outage},
		{"repair", r.Repair},
		{"restart", r.Restart},
	} {
		if err := checkShell(f[1]); err != nil {
			return r.errorf(f[0], "%w", err)
		}
	}

	return errors.Join(r.checkCodes("only", r.Only), r.checkCodes("skip", r.Skip))
}

// repeatsHeaders reports whether h is not empty, and would leave the request unchanged.
func (r *recipe) repeatsHeaders(h headers) bool {
	return len(h) > 0 && maps.Equal(r.Headers.with(h), r.Headers)
}

// callerHeaders returns the request's headers that are the same for every order. Any of them may
// identify the caller.
func (r *recipe) callerHeaders() headers {
	h := maps.Clone(r.Headers)
	maps.DeleteFunc(h, func(name, value string) bool {
		return name == "Content-Type" || strings.Contains(value, keyMark) || strings.Contains(value, uniqueMark)
	})
	return h
}

func (r *recipe) checkCodes(field string, codes []string) error {
	for i, code := range codes {
		if !slices.ContainsFunc(experiments, func(e experiment) bool { return e.Code == code }) {
			return r.source.Wrap(yamlfile.Index(field, i),
				fmt.Errorf("unknown experiment %q (--list shows the available idempotency tests)", code))
		}
	}
	return nil
}

// displayURL returns the URL under test without any user name and password, for printing.
func (r *recipe) displayURL() string {
	if r.target.User == nil {
		return r.URL
	}

	u := *r.target
	u.User = nil
	return u.String()
}
