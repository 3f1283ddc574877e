package proxy

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/theory/jsonpath"

	"github.com/retryproof/retryproof/idempotency"
)

// lookup is the upstream query that finds the outcome of a request whose response was lost.
//
// It is needed only after a failure, when a mistake in it would create a duplicate or return another
// order. Neither of its results is therefore taken on trust. A record counts only if a key that was
// never sent finds nothing. No record counts only if the lookup has found normal successes.
type lookup struct {
	lookupSettings
	id   string // changes with the settings, which must then be verified again
	find *jsonpath.Path

	verifying atomic.Bool
	nextCheck atomic.Int64 // Unix nanoseconds
}

var placeholder = regexp.MustCompile(`\{[^{}]*\}`)

func (c *Config) newLookup(at string, p pattern, s lookupSettings) *lookup {
	require := c.source.require

	plain := placeholder.ReplaceAllString(s.Path, "x")
	require(isTarget(plain) && !strings.ContainsAny(plain, "{}"), at+".path",
		"expected a path such as /orders?key={key}, got %q", s.Path)
	require(strings.Contains(s.Path, "{key}"), at+".path", "must contain {key}, as in /orders?key={key}")
	for _, name := range placeholder.FindAllString(s.Path, -1) {
		bare := strings.Trim(name, "{.}")
		require(bare == "key" || bare != "" && p.hasWildcard(bare), at+".path",
			"%s is neither {key} nor a wildcard of %s", name, p.text)
	}

	s.Status = cmp.Or(s.Status, http.StatusOK)
	require(s.Status >= 200 && s.Status <= 202, at+".status", "must be 200, 201 or 202")
	require(!strings.Contains(s.Select, "{key}"), at+".select", "cannot contain {key}; the upstream must filter by it")
	for name, value := range s.Headers {
		require(headerName.MatchString(name) && !strings.ContainsAny(value, "\r\n"), at+".headers."+name,
			"is not a valid header")
	}

	id := sha256.Sum256(fmt.Appendf(nil, "%q", []string{p.text, s.Path, s.Select, c.Upstream.KeyHeader}))
	return &lookup{
		lookupSettings: s,
		id:             hex.EncodeToString(id[:16]),
		find:           c.source.jsonPath(at+".select", s.Select),
	}
}

// target fills in the placeholders.
func (l *lookup) target(key string, values map[string][]string) string {
	fill := func(template string, escape func([]string) string) string {
		return placeholder.ReplaceAllStringFunc(template, func(name string) string {
			if name = strings.Trim(name, "{.}"); name != "key" {
				return escape(values[name])
			}
			return escape([]string{key})
		})
	}

	path, query, hasQuery := strings.Cut(l.Path, "?")
	if path = fill(path, joinPath); !hasQuery {
		return path
	}
	return path + "?" + fill(query, func(parts []string) string { return url.QueryEscape(strings.Join(parts, "/")) })
}

// container matches the first name of a JSONPath that continues, such as "orders" in $.orders[0].
var container = regexp.MustCompile(`^\$\.(\w+)[.\[]`)

// record extracts the record from a decoded response body. It returns nil for an empty result.
func (l *lookup) record(value any) ([]byte, error) {
	// Otherwise a body such as {"error": "timeout"} would pass for an empty list.
	if m := container.FindStringSubmatch(l.Select); m != nil {
		object, _ := value.(map[string]any)
		if _, ok := object[m[1]]; !ok {
			return nil, fmt.Errorf("the lookup's response has no member %q", m[1])
		}
	}

	if l.find != nil {
		value = []any(l.find.Select(value))
	}
	for list, ok := value.([]any); ok && len(list) > 0; list, ok = value.([]any) {
		value = list[0]
	}
	if !present(value) {
		return nil, nil
	}
	if reportsError(value) {
		return nil, errors.New("the lookup returned an error with the status 200")
	}

	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(value)
	return text.Bytes(), err
}

// reportsError recognizes a body such as {"error": "timeout"}. A record may have such a member too,
// but it also has an ID.
func reportsError(value any) bool {
	object, _ := value.(map[string]any)
	failed := present(object["error"]) || present(object["errors"]) ||
		object["ok"] == false || object["success"] == false
	return failed && !present(object["id"])
}

// absence is the form in which a lookup reports that it has no record, such as "404 text/html".
// Each form is verified separately: the 404 of a router without backends, or of an old version
// without the endpoint, says nothing about a lookup that normally returns an empty list.
type absence string

func absenceOf(status int, header http.Header) absence {
	mediaType, _, _ := mime.ParseMediaType(header.Get("Content-Type"))
	return absence(fmt.Sprintf("%d %.64s", status, mediaType))
}

// subject returns the subject of the mark that records a passed check.
func (l *lookup) subject(none absence) string { return l.id + " " + string(none) }

// search is the lookup for one request.
type search struct {
	proxy *Proxy
	match
	from *http.Request // supplies the host and the caller's credentials
	key  string
}

// query returns the upstream's record for a key, or else how it reported that it has none.
func (s search) query(ctx context.Context, key string) ([]byte, absence, error) {
	r, err := s.proxy.newSubrequest(ctx, s.from, s.lookup.target(key, s.values))
	if err != nil {
		return nil, "", err
	}
	for name, value := range s.lookup.Headers {
		r.Header.Set(name, value)
	}
	r.Host = cmp.Or(r.Header.Get("Host"), r.Host)

	status, header, body, err := s.proxy.fetch(r)
	none := absenceOf(status, header)
	switch {
	case err != nil:
		return nil, "", err
	case status == http.StatusNotFound || status == http.StatusNoContent:
		return nil, none, nil
	case status != http.StatusOK:
		return nil, "", fmt.Errorf("the lookup returned %d", status)
	}

	value, err := decodeJSON(body)
	if err != nil {
		return nil, "", fmt.Errorf("the lookup returned invalid JSON: %w", err)
	}
	if reportsError(value) {
		none += " with an error"
	}

	record, err := s.lookup.record(value)
	return record, none, err
}

var (
	errIgnoresKey = errors.New("the lookup finds a record for a key that was never sent; " +
		"check that the upstream filters by the whole key, and that select picks one record")
	errMissesSuccess = errors.New("the lookup does not find a request that succeeded; " +
		"check its path and select, and that the upstream stores the key header")
)

// run returns the response for the request's record, or nil if the upstream has none. The absence is
// that of the request's key, or of the decoy if there is a record.
func (s search) run(ctx context.Context) (*idempotency.Response, absence, error) {
	record, none, err := s.query(ctx, s.key)
	if record == nil {
		return nil, none, err
	}

	// This comes second, so a filter that is ignored has at least the first record to return.
	other, none, err := s.query(ctx, decoy(s.key))
	if err != nil {
		return nil, "", err
	}
	if other != nil {
		s.distrust(ctx, errIgnoresKey)
		return nil, "", errIgnoresKey
	}

	header := http.Header{"Content-Type": {"application/json"}}
	return &idempotency.Response{Status: s.lookup.Status, Header: header, Body: record}, none, nil
}

// decoy returns a key that was never sent. It differs from key only at the end of the request's ID,
// so it also exposes an upstream that compares a prefix.
func decoy(key string) string {
	var noise [6]byte
	_, _ = rand.Read(noise[:]) // never fails

	end := len(strings.TrimSuffix(key, ":"+operationName))
	return key[:max(end-2*len(noise), 0)] + hex.EncodeToString(noise[:]) + key[end:]
}

// poll repeats the lookup for as long as it finds nothing, and once more at the given time.
func (s search) poll(ctx context.Context, until time.Time) (*idempotency.Response, absence, error) {
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		remaining := time.Until(until)
		found, none, err := s.run(ctx)
		if found != nil || errors.Is(err, errIgnoresKey) || remaining <= 0 {
			return found, none, err
		}

		select {
		case <-time.After(min(pause, time.Until(until))):
		case <-ctx.Done():
			return nil, "", ctx.Err()
		}
	}
}

const (
	// verifyInterval is how often each instance checks a lookup against a successful request. A
	// deployment of the upstream can break a lookup that worked.
	verifyInterval = 5 * time.Second

	// distrustPeriod is how long a lookup must go without a failed check. One that works only
	// sometimes, as on a lagging replica, thus stays unverified.
	distrustPeriod = 10 * time.Minute
)

// verifyLater checks in the background that the lookup finds a request that has just succeeded. The
// record must appear by busyUntil, because a rerun would take its absence then as proof.
func (s search) verifyLater(busyUntil time.Time) {
	p, l := s.proxy, s.lookup
	if time.Now().UnixNano() < l.nextCheck.Load() || !l.verifying.CompareAndSwap(false, true) {
		return
	}

	s.from = s.from.Clone(context.Background())
	p.spawn(func(ctx context.Context) {
		defer l.verifying.Store(false)

		found, none, err := s.poll(ctx, busyUntil)
		switch {
		case found != nil:
			err = p.state.advance(ctx, markLookupPassed, l.subject(none), time.Now())
		case err == nil:
			s.distrust(ctx, errMissesSuccess)
		}

		if err != nil && !errors.Is(err, errIgnoresKey) && ctx.Err() == nil {
			p.count(metricLookupChecks, "route", s.text, "result", "error")
			p.warn("cannot verify the lookup", "route", s.text, "error", err)
			return
		}
		l.nextCheck.Store(time.Now().Add(verifyInterval).UnixNano())
		if found != nil {
			p.count(metricLookupChecks, "route", s.text, "result", "passed")
		}
	})
}

// distrust records a failed check, which stops reruns on every instance.
func (s search) distrust(ctx context.Context, cause error) {
	p := s.proxy
	if err := p.state.advance(ctx, markLookupFailed, s.lookup.id, time.Now()); err != nil {
		cause = errors.Join(cause, err)
	}

	p.count(metricLookupChecks, "route", s.text, "result", "failed")
	p.log.Error("lookup failed verification; requests on this route are not rerun", "route", s.text, "error", cause)
}

// verified reports whether an empty result of the lookup is evidence.
func (s search) verified(ctx context.Context, none absence) (bool, error) {
	passedAt, err := s.proxy.state.get(ctx, markLookupPassed, s.lookup.subject(none))
	if err != nil {
		return false, err
	}

	failedAt, err := s.proxy.state.get(ctx, markLookupFailed, s.lookup.id)
	return err == nil && passedAt.After(failedAt.Add(distrustPeriod)), err
}

var errNeedsCaller = errors.New("the outcome is found only when the client retries, or by an operator; " +
	"a route is recovered in the background if it has lookup.headers")

// recoverInBackground implements idempotency.External.Lookup, for clients that never retry. The
// caller's credentials are not stored, so the lookup needs separate ones.
func (p *Proxy) recoverInBackground(ctx context.Context, key, endpoint string) (*idempotency.Response, error) {
	method, target, _ := strings.Cut(endpoint, " ")
	slash := max(strings.IndexByte(target, '/'), 0)

	m, ok := findRoute(p.config.routes, method, target[slash:])
	if !ok || m.lookup == nil || len(m.lookup.Headers) == 0 && p.config.callerMethods() > 0 {
		return nil, errNeedsCaller
	}

	host, forwarded, _ := strings.Cut(target[:slash], forwardedMark)
	from := &http.Request{Host: host, Header: http.Header{}}
	if forwarded, _ = url.PathUnescape(forwarded); forwarded != "" {
		from.Header.Set("X-Forwarded-Host", forwarded)
	}

	found, _, err := search{proxy: p, match: m, from: from, key: key}.run(ctx)
	return found, err
}
