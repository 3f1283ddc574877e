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
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/theory/jsonpath"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency"
)

// lookup is the query that the proxy sends to the upstream to find the outcome of a request whose
// response was lost.
//
// Its result is needed only after a failure, when a misconfigured lookup would cause a duplicate or
// return another request's record. The proxy therefore tests ("verifies") both possible results. A
// record is trusted only if the same query finds nothing for an idempotency key that was never
// sent. An empty result is trusted only if the lookup has found requests known to have succeeded.
type lookup struct {
	lookupSettings

	// id is a hash of the route's pattern, lookup.path, lookup.select and upstream.key_header. The
	// proxy stores the results of testing the query under it, so it is tested again if one of those
	// changes.
	id string

	find *jsonpath.Path

	verifying atomic.Bool

	// nextCheck is the earliest time, in Unix nanoseconds, at which the proxy tests again that this
	// upstream query finds a request known to have succeeded.
	nextCheck atomic.Int64
}

var placeholder = regexp.MustCompile(`\{[^{}]*\}`)

// newLookup validates and builds the lookup of the route p: the query that finds a request's outcome
// at the upstream. at is the path of that setting, for the errors that it records in c.source.
func (c *Config) newLookup(at string, p pattern, s lookupSettings) *lookup {
	require := c.source.Require

	plain := placeholder.ReplaceAllString(s.Path, "x")
	require(isTarget(plain) && !strings.ContainsAny(plain, "{}"), at+".path",
		"expected a path such as /orders?key={key}, got %q", s.Path)
	require(strings.Contains(s.Path, "{key}"), at+".path", "must contain {key}, as in /orders?key={key}")
	for _, name := range placeholder.FindAllString(s.Path, -1) {
		bare := strings.Trim(name, "{.}")
		require(bare == "key" || bare != "" && p.hasWildcard(bare), at+".path",
			"the placeholder %s is neither {key} nor a wildcard of the route %s", name, p.text)
	}

	s.Status = cmp.Or(s.Status, http.StatusOK)
	require(s.Status >= 200 && s.Status <= 202, at+".status", "must be 200, 201 or 202")
	require(!strings.Contains(s.Select, "{key}"), at+".select",
		"cannot contain {key}; put {key} in the lookup's path, so that the upstream filters by it")
	for name, value := range s.Headers {
		require(headerName.MatchString(name) && !strings.ContainsAny(value, "\r\n"), at+".headers."+name,
			"is not a valid header name and value")
	}

	id := sha256.Sum256(fmt.Appendf(nil, "%q", []string{p.text, s.Path, s.Select, c.Upstream.KeyHeader}))
	return &lookup{
		lookupSettings: s,
		id:             hex.EncodeToString(id[:16]),
		find:           c.source.JSONPath(at+".select", s.Select),
	}
}

// target returns the path and query of the request that asks the upstream for an outcome. In the
// configured template, it replaces {key} with the idempotency key, and each route wildcard, such as
// {id}, with its entry in values.
func (l *lookup) target(key string, values map[string][]string) string {
	fill := func(template string, escape func([]string) string) string {
		return placeholder.ReplaceAllStringFunc(template, func(name string) string {
			name = strings.Trim(name, "{.}")
			if name != "key" {
				return escape(values[name])
			}
			return escape([]string{key})
		})
	}

	path, query, hasQuery := strings.Cut(l.Path, "?")
	path = fill(path, joinPath)
	if !hasQuery {
		return path
	}
	return path + "?" + fill(query, func(parts []string) string {
		return url.QueryEscape(strings.Join(parts, "/"))
	})
}

// container captures the top-level member that a JSONPath descends into, such as "orders" in
// $.orders[*].
var container = regexp.MustCompile(`^\$\.(\w+)[.\[]`)

// record extracts the upstream's record of a request (such as an order) from value, the decoded
// response to the proxy's lookup request, and returns it as JSON. It applies the JSONPath in
// lookup.select and takes the first element of a list. It returns nil for an empty result. If the list
// has further elements, it returns the first together with errSeveralRecords.
func (l *lookup) record(value any) ([]byte, error) {
	// The top-level member that lookup.select descends into must exist. Otherwise a body such as
	// {"error": "timeout"} would pass for an empty list.
	if m := container.FindStringSubmatch(l.Select); m != nil {
		member := m[1]
		object, _ := value.(map[string]any)
		if _, ok := object[member]; !ok {
			return nil, fmt.Errorf("the upstream's lookup response has no JSON field %q, "+
				"which lookup.select refers to", member)
		}
	}

	if l.find != nil {
		value = []any(l.find.Select(value))
	}
	several := false
	for { // Select returns a list, and what it has selected may be a list too
		list, _ := value.([]any)
		if len(list) == 0 {
			break
		}
		several = several || len(list) > 1
		value = list[0]
	}
	if !present(value) {
		return nil, nil
	}
	if reportsError(value) {
		return nil, errors.New("the upstream's response to the lookup request has status 200, " +
			"but its body reports an error")
	}

	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(value); err != nil {
		return nil, err
	}
	if several {
		return text.Bytes(), errSeveralRecords
	}
	return text.Bytes(), nil
}

// reportsError reports whether a JSON value is an error body such as {"error": "timeout"}. An
// object with an "id" is not one, because a real record may have an "error" member too.
func reportsError(value any) bool {
	object, _ := value.(map[string]any)
	failed := present(object["error"]) || present(object["errors"]) ||
		object["ok"] == false || object["success"] == false
	return failed && !present(object["id"])
}

// absence describes how the upstream reported "no record" when the proxy queried it for a request's
// outcome: a status and media type, such as "404 text/html". Each form is tested separately before
// it is trusted. If the upstream normally returns an empty list, a 404 may come from a router
// without backends or from an old version without the endpoint, and proves nothing.
type absence string

func absenceOf(status int, header http.Header) absence {
	mediaType, _, _ := mime.ParseMediaType(header.Get("Content-Type"))
	return absence(fmt.Sprintf("%d %.64s", status, mediaType))
}

// status returns the HTTP status of the response, or 0 if there was none.
func (a absence) status() int {
	text, _, _ := strings.Cut(string(a), " ")
	status, _ := strconv.Atoi(text)
	return status
}

// subject returns the database key that stores when this lookup (the upstream query for a request's
// outcome) last passed its test. Each form of the upstream's "no record" response, given by none,
// is tested separately and has its own key.
func (l *lookup) subject(none absence) string { return l.id + " " + string(none) }

// search finds out whether the upstream executed one request. Using the route's [lookup], it
// queries for the record that has the idempotency key that the proxy sent with the request.
type search struct {
	proxy *Proxy
	match
	from *http.Request // the client's request; the upstream query reuses its host and credentials
	key  string
}

// query asks the upstream for its record of the request with the given idempotency key, and returns it
// as JSON. If there is none, the record is nil and the [absence] describes the upstream's "no record"
// response. After an unexpected status, query returns an error, and the absence describes the response
// that had that status.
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
		return nil, none, fmt.Errorf("the lookup request to the upstream returned %d; "+
			"expected HTTP status 200, 204 or 404", status)
	}

	value, err := decodeJSON(body)
	if err != nil {
		return nil, "", fmt.Errorf("the lookup request to the upstream returned invalid JSON: %w", err)
	}
	if reportsError(value) {
		// A 200 whose body reports an error counts as a separate form of "no record". It must not be
		// trusted merely because an empty 200 has passed a test.
		none += " with an error"
	}

	record, err := s.lookup.record(value)
	return record, none, err
}

var (
	errSeveralRecords = &retryproof.MismatchError{Detail: "the upstream has several records " +
		"for this request's idempotency key, so the request may have run more than once"}
	errIgnoresKey = errors.New("the lookup query to the upstream finds a record for a key that " +
		"was never sent; check that the upstream filters by the whole idempotency key, " +
		"and that lookup.select picks one record")
	errMissesSuccess = errors.New("the lookup query to the upstream does not find a request " +
		"that is known to have succeeded; " +
		"check lookup.path and lookup.select, and that the upstream stores the idempotency key " +
		"that it receives")
)

// run queries the upstream for its record of the request and returns a response built from it, or
// nil if there is none. After finding a record, it also queries an idempotency key that was never
// sent, and fails if that finds a record too. The [absence] describes the "no record" response to
// whichever query found nothing.
func (s search) run(ctx context.Context) (*idempotency.Response, absence, error) {
	record, none, err := s.query(ctx, s.key)
	if record == nil {
		return nil, none, err
	}
	several := errors.Is(err, errSeveralRecords)

	// Query the unused key only after the real key has found a record. At that point the upstream has a
	// record, which it returns again if it ignores the key.
	other, none, err := s.query(ctx, decoy(s.key))
	if other != nil {
		s.distrust(ctx, errIgnoresKey)
		return nil, "", errIgnoresKey
	}
	if err != nil {
		return nil, "", err
	}
	if several {
		return nil, "", errSeveralRecords
	}

	header := http.Header{"Content-Type": {"application/json"}}
	return &idempotency.Response{Status: s.lookup.Status, Header: header, Body: record}, none, nil
}

// decoy returns an idempotency key that was never sent, to test that the upstream really filters by
// key when it is queried for a request's outcome. It randomizes only the last 12 characters of key,
// so it keeps the key's format and also exposes an upstream that compares only a prefix.
func decoy(key string) string {
	var noise [6]byte
	_, _ = rand.Read(noise[:]) // never fails
	return key[:len(key)-2*len(noise)] + hex.EncodeToString(noise[:])
}

// poll queries the upstream repeatedly, with backoff, until it finds the upstream's record of the
// request. It makes its last query at the time until. It stops earlier if the upstream turns out to
// ignore the key, or if givesUp returns true for a response.
func (s search) poll(
	ctx context.Context, until time.Time, givesUp func(absence) bool,
) (*idempotency.Response, absence, error) {
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, 2*time.Second) {
		remaining := time.Until(until)
		found, none, err := s.run(ctx)
		conclusive := found != nil || errors.Is(err, errIgnoresKey) || errors.Is(err, errSeveralRecords)
		if conclusive || remaining <= 0 || givesUp(none) {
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
	// verifyInterval is how long each proxy instance pauses after a conclusive test of a route's
	// lookup (the upstream query for a request's outcome). A test checks that the lookup finds a
	// request that has just succeeded. It is repeated because a new release of the upstream can
	// break the lookup.
	verifyInterval = 5 * time.Second

	// distrustPeriod is how long the proxy disbelieves "no record" results from a route's lookup
	// (the upstream query for a request's outcome) after the lookup fails a test. Only a test that
	// passes after this period restores trust, so a lookup that works only sometimes, as on a
	// lagging replica, stays untrusted.
	distrustPeriod = 10 * time.Minute
)

// verifyLater tests the route's lookup (the upstream query for a request's outcome) in the
// background, by checking that it finds a request that has just succeeded. The record must appear
// by busyUntil, the request's deadline: after that, the proxy would take an empty result as proof
// that a request had no effect, and send it again.
func (s search) verifyLater(busyUntil time.Time) {
	if time.Now().UnixNano() < s.lookup.nextCheck.Load() {
		return
	}
	if !s.lookup.verifying.CompareAndSwap(false, true) {
		return // another test is running
	}

	s.from = s.from.Clone(context.Background())
	s.proxy.spawn(func(ctx context.Context) {
		defer s.lookup.verifying.Store(false)

		// Keep polling after any status, even a 404. That may be how this upstream reports "no record",
		// which only this test can establish.
		found, none, err := s.poll(ctx, busyUntil, func(absence) bool { return false })
		switch {
		case found != nil:
			err = s.proxy.state.advance(ctx, markLookupPassed, s.lookup.subject(none), time.Now())
		case err == nil:
			s.distrust(ctx, errMissesSuccess)
		}

		inconclusive := err != nil && !errors.Is(err, errIgnoresKey)
		if inconclusive && ctx.Err() == nil {
			s.proxy.count(metricLookupChecks, "route", s.text, "result", "error")
			s.proxy.warn("cannot verify the lookup (the upstream query for a request's outcome): "+
				"testing it with a successful request ended in an error", "route", s.text, "error", err)
			return
		}
		s.lookup.nextCheck.Store(time.Now().Add(verifyInterval).UnixNano())
		if found != nil {
			s.proxy.count(metricLookupChecks, "route", s.text, "result", "passed")
		}
	})
}

// distrust records in the database that the route's lookup (the upstream query for a request's
// outcome) returned a wrong result. No proxy instance then resends requests on this route until the
// lookup passes a test again, at least distrustPeriod later.
func (s search) distrust(ctx context.Context, cause error) {
	p := s.proxy
	if err := p.state.advance(ctx, markLookupFailed, s.lookup.id, time.Now()); err != nil {
		cause = errors.Join(cause, err)
	}

	p.count(metricLookupChecks, "route", s.text, "result", "failed")
	p.log.Error("lookup failed verification: this route's query for a request's outcome gives wrong results; "+
		"until it is fixed, requests with an unknown outcome are not resent to the upstream",
		"route", s.text, "error", cause)
}

// verified reports whether the proxy can believe the upstream when a lookup request gets the "no
// record" response described by none. The lookup must have passed a test that involved that form of
// response, more than distrustPeriod after it last failed one.
func (s search) verified(ctx context.Context, none absence) (bool, error) {
	passedAt, err := s.proxy.state.get(ctx, markLookupPassed, s.lookup.subject(none))
	if err != nil {
		return false, err
	}

	failedAt, err := s.proxy.state.get(ctx, markLookupFailed, s.lookup.id)
	if err != nil {
		return false, err
	}
	return passedAt.After(failedAt.Add(distrustPeriod)), nil
}

// plausible reports whether to believe the lookup's "no record" response, none. It is for decisions that
// need less proof than resending a request, such as accepting the upstream's rejection.
//
// It accepts any response that [search.verified] accepts, and also a 200 from a lookup that has never
// failed a test. A test needs a successful request, so without the second case a new route could not
// pass on rejections before its first success.
func (s search) plausible(ctx context.Context, none absence) bool {
	verified, _ := s.verified(ctx, none) // false after an error
	if verified || none.status() != http.StatusOK {
		return verified
	}

	failedAt, err := s.proxy.state.get(ctx, markLookupFailed, s.lookup.id)
	return err == nil && failedAt.IsZero()
}

// wasRejected reports whether the upstream rejected the lookup request itself: its response, none, is
// a 4xx that is not verified to mean "no record". Callers then stop polling. Another query would be
// rejected too, and any user could otherwise keep connections waiting.
func (s search) wasRejected(ctx context.Context, none absence) bool {
	return none.status()/100 == 4 && !s.plausible(ctx, none)
}

var errNeedsCaller = fmt.Errorf("%w: the proxy cannot ask the upstream in the background whether it executed "+
	"this request, because the route has no lookup setting (a status query) or no credentials in "+
	"lookup.headers; until those are configured, the outcome stays unknown "+
	"unless the client retries or an operator records it", errors.ErrUnsupported)

// recoverInBackground implements idempotency.External.Lookup: it queries the upstream for the
// unknown outcome of a request whose client never retries. Callers' credentials are not stored, so
// if callers are authenticated, the query needs its own in the route's lookup.headers setting.
func (p *Proxy) recoverInBackground(ctx context.Context, key, endpoint string) (*idempotency.Response, error) {
	// endpoint is "METHOD /path" or, with upstream.keys_per_host, "METHOD host|forwarded-host/path",
	// where the forwarded host is optional. See [exchange.endpoint].
	method, target, _ := strings.Cut(endpoint, " ")
	slash := max(strings.IndexByte(target, '/'), 0)

	m, ok := findRoute(p.config.routes, method, target[slash:])
	if !ok || m.lookup == nil {
		return nil, errNeedsCaller
	}
	needsCredentials := p.config.callerMethods() > 0
	if needsCredentials && len(m.lookup.Headers) == 0 {
		return nil, errNeedsCaller
	}

	host, forwarded, _ := strings.Cut(target[:slash], forwardedMark)
	from := &http.Request{Host: host, Header: http.Header{}}
	forwarded, _ = url.PathUnescape(forwarded) // hostName has escaped it
	if forwarded != "" {
		from.Header.Set("X-Forwarded-Host", forwarded)
	}

	s := search{proxy: p, match: m, from: from, key: key}
	found, none, err := s.run(ctx)
	if found != nil || err != nil {
		return found, err
	}
	if !s.plausible(ctx, none) {
		return nil, fmt.Errorf("the lookup returned %q, which is not verified to mean that there is no record", none)
	}
	return nil, retryproof.ErrNotAtProvider
}
