package proxy

import (
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/theory/jsonpath"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
	"github.com/retryproof/retryproof/retrytype"
)

// outcome classifies a response from the upstream. It decides whether the response is stored for
// replay, the idempotency key is released for a retry, or the result remains unknown.
type outcome string

const (
	// byStatus is the absence of an explicit outcome. The middleware infers one from the status.
	byStatus outcome = ""
	// succeeded is the outcome of a request that took effect. Its response is stored for replay.
	succeeded outcome = "succeeded"
	// failed is the outcome of a permanent failure. The response is stored for replay.
	failed outcome = "failed"
	// rejected is the outcome of a request that had no effect and may run again on a retry.
	rejected outcome = "rejected"
	// unknown is the outcome of a request that may or may not have taken effect.
	unknown outcome = "unknown"
	// callerRejected is an unknown outcome whose 401 or 429 is relayed. Rules cannot select it.
	callerRejected outcome = "caller-rejected"
)

// reports maps each outcome to the error value that signals it to the idempotency middleware,
// through idempotency.Report.
var reports = map[outcome]error{
	succeeded: nil,
	failed:    &retryproof.Failure{},
	rejected:  retryproof.NoEffect(errors.New("the upstream did not execute the request")),
	unknown:   errors.New("the upstream's response is inconclusive: the request may have taken effect"),
}

// rule is one entry in a route's outcomes setting. It decides whether a request took effect if the
// upstream's response matches its status and any Location and body conditions.
type rule struct {
	ruleSettings
	find    *jsonpath.Path
	outcome outcome
}

// newRule validates and builds one entry of a route's outcomes. at is the path of that setting, for
// the errors that it records in c.source.
func (c *Config) newRule(at string, s ruleSettings) rule {
	r := rule{ruleSettings: s, outcome: outcome(s.Outcome)}
	r.find = c.source.JSONPath(at+".select", s.Select)

	_, valid := reports[r.outcome]
	require := c.source.Require
	require(valid, at+".outcome", "expected succeeded, failed, rejected or unknown")
	require(s.Status >= 200 && s.Status <= 599, at+".status", "expected an HTTP status from 200 to 599")
	require(s.Location == "" || s.Location[0] == '/', at+".location",
		"expected a prefix of the redirect's path, such as /login")
	return r
}

// upstreamResult holds the parts of a request and of the upstream's response that are needed to
// decide whether the request took effect.
type upstreamResult struct {
	path     string // URL path of the request
	graphQL  bool   // the request was a GraphQL operation
	status   int
	location *url.URL // the response's Location header, or nil if it has none
	body     []byte
	opaque   bool // the body is cut off, or in an encoding that the proxy cannot read
}

// matches reports whether the upstream's response has the rule's status, Location prefix and body
// condition. A body that cannot be read counts as a match, for which [classify] returns unknown.
func (r rule) matches(result upstreamResult) bool {
	locationMatches := result.location != nil && strings.HasPrefix(result.location.Path, r.Location)
	switch {
	case r.Status != result.status:
		return false
	case r.Location != "" && !locationMatches:
		return false
	case r.find == nil || result.opaque:
		return true
	}

	value, err := decodeJSON(result.body)
	return err == nil && slices.ContainsFunc(r.find.Select(value), present)
}

// statusPageExpired is Laravel's response to a stale CSRF token.
const statusPageExpired = 419

// classify decides from an upstream response whether the request took effect. The first of the
// route's configured rules that matches decides. If none does, built-in defaults cover the
// responses whose status can mislead, such as redirects, timeouts and GraphQL errors with status
// 200.
func classify(rules []rule, result upstreamResult) outcome {
	for _, r := range rules {
		if !r.matches(result) {
			continue
		}
		if r.find != nil && result.opaque {
			return unknown // the rule depends on a body that cannot be read
		}
		return r.outcome
	}

	mayHideErrors := result.graphQL && result.opaque
	switch status := result.status; {
	case status == http.StatusOK && mayHideErrors:
		return unknown
	case status == http.StatusOK:
		return classifyErrors(result)
	case status/100 == 2:
		return succeeded // after a 202, the upstream reports further progress on another endpoint
	case status >= http.StatusMultipleChoices && status <= http.StatusSeeOther:
		return classifyRedirect(result)
	case status == http.StatusTemporaryRedirect && returnsAfterLogin(result):
		return rejected
	case status == statusPageExpired:
		return rejected
	case status == http.StatusRequestTimeout || status >= http.StatusInternalServerError:
		return unknown // a timeout middleware responds while the handler keeps working
	}
	return byStatus
}

// promisesRecord reports whether a successful response means that the upstream has created a record,
// which the route's lookup must then find. That holds for a 201, and for a response that matches one of
// the route's rules. Any user can provoke other successful responses that create no record, such as a
// form that is shown again. Testing the lookup with those would make a correct lookup fail.
func promisesRecord(rules []rule, result upstreamResult) bool {
	return hasRule(rules, result) || result.status == http.StatusCreated
}

func hasRule(rules []rule, result upstreamResult) bool {
	return slices.ContainsFunc(rules, func(r rule) bool { return r.matches(result) })
}

// isFinalRejection reports whether the middleware would store a response as the failure of a first
// attempt.
func isFinalRejection(resp *http.Response, body []byte) bool {
	switch problem, _ := idempotency.ParseProblem(body); problem.Code {
	case retrytype.CodeInProgress, retrytype.CodeUnknown, retrytype.CodeKeyReused, retrytype.CodeVoid,
		retrytype.CodeResultExpired:
		return false // the upstream describes an earlier copy of the request
	}

	switch resp.StatusCode {
	case http.StatusPaymentRequired, http.StatusNotFound, http.StatusConflict, http.StatusGone,
		http.StatusPreconditionFailed, http.StatusRequestedRangeNotSatisfiable, http.StatusLocked,
		http.StatusUnavailableForLegalReasons:
		return resp.Header.Get("Retry-After") == ""
	}
	return false
}

// classifyRedirect decides from a redirect whether the request took effect. Normally it did, as
// after a form submission, and the outcome is succeeded. In two cases the upstream's handler never
// ran, and the outcome is rejected: a 301 to the request's own path, and a redirect to a login page
// with that path in a query parameter. Without a valid Location header, the outcome is unknown.
func classifyRedirect(result upstreamResult) outcome {
	if result.location == nil {
		return unknown
	}

	// A framework adds a slash, or switches to HTTPS, before the handler runs.
	if result.status == http.StatusMovedPermanently && result.isRequest(result.location) {
		return rejected
	}
	if returnsAfterLogin(result) {
		return rejected
	}
	return succeeded
}

// isRequest reports whether u has the request's path.
func (r upstreamResult) isRequest(u *url.URL) bool {
	return strings.TrimSuffix(u.Path, "/") == strings.TrimSuffix(r.path, "/")
}

// returnsAfterLogin reports whether a redirect leads to a login page that receives the request's path in
// a parameter, such as next.
func returnsAfterLogin(result upstreamResult) bool {
	if result.location == nil || !isLoginPage(result.location.Path) {
		return false
	}
	for _, values := range result.location.Query() {
		back, err := url.Parse(values[0])
		if err == nil && back.Path != "" && result.isRequest(back) {
			return true
		}
	}
	return false
}

// isAmbiguousLogin reports whether a response redirects to a login page and matches none of the
// route's outcome rules. Such a request may or may not have run: a sign-up form redirects there
// after it has succeeded, but Rails' Devise redirects there instead of running the handler.
func isAmbiguousLogin(rules []rule, result upstreamResult) bool {
	redirect := result.status >= http.StatusMultipleChoices && result.location != nil
	return redirect && isLoginPage(result.location.Path) && !hasRule(rules, result)
}

func isLoginPage(path string) bool {
	path = strings.NewReplacer("-", "", "_", "").Replace(strings.ToLower(path))
	return strings.Contains(path, "login") || strings.Contains(path, "signin")
}

// classifyErrors returns the outcome of a 200 response: succeeded, unless the body is a GraphQL
// error. If the request was GraphQL and the error has no "data" member, execution never began, and
// the outcome is rejected (no effect). Otherwise, if no field of "data" has a value, a mutation may
// have failed halfway, and the outcome is unknown.
func classifyErrors(result upstreamResult) outcome {
	if !bytes.Contains(result.body, []byte(`"errors"`)) {
		return succeeded
	}

	value, _ := decodeJSON(result.body)
	response, _ := value.(map[string]any)
	errs, _ := response["errors"].([]any)
	data, executed := response["data"]
	for name := range response {
		isGraphQLMember := name == "errors" || name == "data" || name == "extensions"
		if !isGraphQLMember {
			return succeeded
		}
	}

	fields, _ := data.(map[string]any)
	for _, field := range fields {
		if field != nil {
			return succeeded
		}
	}

	hasOtherData := fields == nil && present(data) // GraphQL's data is an object or null
	switch {
	case len(errs) == 0 || hasOtherData:
		return succeeded
	case !executed && result.graphQL:
		return rejected
	}
	return unknown
}

// isRPC reports whether a request or response with these headers belongs to gRPC-Web or a Connect stream.
// Their errors have the status 200, and the idempotency middleware finds them in the body.
func isRPC(header http.Header) bool {
	contentType := header.Get("Content-Type")
	return strings.HasPrefix(contentType, "application/grpc") || strings.HasPrefix(contentType, "application/connect+")
}

// isGraphQL reports whether a request body is a GraphQL operation, or the hash of a persisted one.
func isGraphQL(body []byte) bool {
	if !bytes.Contains(body, []byte(`"query"`)) && !bytes.Contains(body, []byte(`"persistedQuery"`)) {
		return false
	}

	var request struct {
		Query      string `json:"query"`
		Extensions struct {
			PersistedQuery *struct{} `json:"persistedQuery"`
		} `json:"extensions"`
	}
	if err := json.Unmarshal(body, &request); err != nil {
		return false
	}
	return strings.Contains(request.Query, "{") || request.Extensions.PersistedQuery != nil
}

// uncompressed returns body, decompressed if it is gzipped. It reports false if the encoding is
// unsupported, the gzip data is truncated or invalid, or the content exceeds limit bytes. The
// library's decoder is internal, and the proxy uses only the public API.
func uncompressed(header http.Header, body []byte, limit int64) ([]byte, bool) {
	switch strings.ToLower(header.Get("Content-Encoding")) {
	case "", "identity":
		return body, int64(len(body)) <= limit
	case "gzip":
		reader, err := gzip.NewReader(bytes.NewReader(body))
		if err != nil {
			return nil, false
		}
		plain, err := io.ReadAll(io.LimitReader(reader, limit+1))
		return plain, err == nil && int64(len(plain)) <= limit
	}
	return nil, false
}

// decodeJSON decodes text, which must hold exactly one JSON value. Numbers become json.Number, so
// that they lose no precision.
func decodeJSON(text []byte) (value any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	if err := decoder.Decode(&value); err != nil {
		return nil, err
	}
	if _, err := decoder.Token(); !errors.Is(err, io.EOF) {
		return nil, errors.New("unexpected text after the JSON value")
	}
	return value, nil
}

// present reports whether a JSON value is anything but null, false or empty.
func present(value any) bool {
	switch v := value.(type) {
	case []any:
		return len(v) > 0
	case map[string]any:
		return len(v) > 0
	}
	return value != nil && value != false && value != ""
}
