package proxy

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/theory/jsonpath"
)

// route is a parsed --route flag.
type route struct {
	pattern string
	rerun   bool
	lookup  *lookup
}

// lookup is the upstream query that finds the outcome of a request whose response was lost.
type lookup struct {
	target string // path and query containing {key}
	find   *jsonpath.Path
}

// parseRoute parses a value such as "POST /orders => GET /orders?key={key} $.orders[0]".
func parseRoute(text string) (route, error) {
	pattern, policy, _ := strings.Cut(text, "=>")
	r := route{pattern: strings.TrimSpace(pattern)}
	if method, path, ok := strings.Cut(r.pattern, " "); !ok || method != strings.ToUpper(method) ||
		!strings.HasPrefix(path, "/") {
		return r, fmt.Errorf("--route %q: expected a method and a path, such as 'POST /orders'", text)
	}

	switch method, _, _ := strings.Cut(r.pattern, " "); method {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace:
		return r, fmt.Errorf("--route %q: %s is a safe method and is never deduplicated", text, method)
	}

	switch policy = strings.TrimSpace(policy); {
	case policy == "":
		return r, nil
	case policy == "rerun":
		r.rerun = true
		return r, nil
	}

	target, find, _ := strings.Cut(strings.TrimPrefix(policy, "GET "), " ")
	r.lookup = &lookup{target: target}
	if !strings.HasPrefix(policy, "GET /") || !strings.Contains(target, "{key}") {
		return r, fmt.Errorf("--route %q: after => expected rerun or a lookup with {key}, such as 'GET /orders?key={key}'",
			text)
	}
	if find = strings.TrimSpace(find); find != "" {
		var err error
		if r.lookup.find, err = jsonpath.Parse(find); err != nil {
			return r, fmt.Errorf("--route %q: %w", text, err)
		}
	}

	return r, nil
}

// maxLookupBody is the number of bytes read from a lookup response.
const maxLookupBody = 1 << 20

// lookUp queries the upstream for the derived key, using the caller's credentials. It returns nil if
// there is no such record, and an error if the outcome is still unknown.
func (f *forwarder) lookUp(first *http.Request, q *lookup, key string) ([]byte, error) {
	address := strings.TrimSuffix(f.upstream.String(), "/") + strings.ReplaceAll(q.target,
		"{key}", url.QueryEscape(key))
	r, err := http.NewRequestWithContext(first.Context(), http.MethodGet, address, nil) //nolint:gosec // the configured upstream, with an escaped key
	if err != nil {
		return nil, err
	}

	for _, name := range append([]string{"Authorization", "Cookie"}, f.callers...) {
		if values := first.Header.Values(name); len(values) > 0 {
			r.Header[http.CanonicalHeaderKey(name)] = values
		}
	}

	r.Header.Set("Accept", "application/json")
	resp, err := f.transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()

	body, err := io.ReadAll(io.LimitReader(resp.Body, maxLookupBody))
	switch {
	case err != nil:
		return nil, err
	case resp.StatusCode == http.StatusNotFound:
		return nil, nil
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("lookup %s returned %s", q.target, resp.Status)
	}

	return q.record(body)
}

// record extracts the record from a lookup response. It returns nil for an empty result.
func (q *lookup) record(body []byte) ([]byte, error) {
	var value any
	d := json.NewDecoder(bytes.NewReader(body))
	d.UseNumber()
	if err := d.Decode(&value); err != nil {
		return nil, fmt.Errorf("lookup %s returned invalid JSON: %w", q.target, err)
	}
	if q.find != nil {
		nodes := q.find.Select(value)
		if len(nodes) == 0 || nodes[0] == nil {
			return nil, nil
		}
		return json.Marshal(nodes[0])
	}

	switch v := value.(type) {
	case nil:
		return nil, nil
	case []any:
		if len(v) == 0 {
			return nil, nil
		}

	case map[string]any:
		for _, member := range v { // order: independent
			if list, ok := member.([]any); ok && len(list) == 0 {
				return nil, errors.New(q.target + " returned an object containing an empty list: add the record's JSONPath to --route, such as $.orders[0]")
			}
		}
	}

	return json.Marshal(value)
}
