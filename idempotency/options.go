package idempotency

import (
	"net/http"
	"slices"

	"github.com/retryproof/retryproof/idempotency/internal/fingerprint"
	"github.com/retryproof/retryproof/retrytype"
	"github.com/retryproof/retryproof/store"
)

// TxOption configures a route of [Keys.Tx] or [Keys.TxMiddleware]. Every [Option] is also a TxOption.
type TxOption interface{ apply(*options) }

// Option configures any kind of idempotent route.
type Option interface {
	TxOption
	routeOption()
}

type options struct {
	endpoint    func(*http.Request) string
	key         func(*http.Request, []byte) (string, error)
	keyOptional bool
	statusCheck bool
	fingerprint func(*http.Request, []byte) (retrytype.Fingerprint, error)
	ignore      []string
	isolation   store.Isolation

	customEndpoint bool // the endpoint may omit path parameters, so the fingerprint covers them
	ownFingerprint bool // the operation's input defines the fingerprint, so the request needs none

	given []string // the names of the options that were applied
}

// newOptions applies list to the default route options. It panics if one option would override
// another.
func newOptions[O TxOption](list []O) *options {
	o := &options{endpoint: fingerprint.Endpoint}
	for _, opt := range list {
		opt.apply(o)
	}

	require(o.fingerprint == nil || o.ignore == nil, "IgnoreFields cannot be combined with WithFingerprint")
	return o
}

// withoutKey returns a copy of o that ignores idempotency keys, so that no request is deduplicated.
func (o *options) withoutKey() *options {
	keyless := *o
	keyless.key = func(*http.Request, []byte) (string, error) { return "", nil }
	keyless.keyOptional = true
	return &keyless
}

func (o *options) setOnce(name string) {
	require(!slices.Contains(o.given, name), name+" was given twice")
	o.given = append(o.given, name)
}

// require panics with problem unless ok is true. It is for configuration mistakes found while
// routes are being set up, for which http.ServeMux panics too.
func require(ok bool, problem string) {
	if !ok {
		panic("idempotency: " + problem)
	}
}

type optionFunc func(*options)

func (f optionFunc) apply(o *options) { f(o) }
func (optionFunc) routeOption()       {}

type isolation store.Isolation

// These options set the minimum isolation level of a route's transaction. The default is the
// connection's level. After a serialization failure, the handler runs again in a new transaction.
const (
	RepeatableRead = isolation(store.RepeatableRead)
	Serializable   = isolation(store.Serializable)
)

func (level isolation) apply(o *options) {
	o.setOnce("an isolation level")
	o.isolation = store.Isolation(level)
}

// WithEndpoint sets the function that names a request's endpoint. Idempotency keys are scoped by
// endpoint, so the same key on two endpoints identifies two different requests.
//
// The default is the method and the path that the client sent, such as "POST /orders/1/cancel", before
// any rewrite. It ignores differences in percent-encoding, dot segments, and repeated or
// trailing slashes. It also ignores the host, because a retry may use another host name.
//
// Set it if host names identify different tenants, or if the router has other aliases for a route,
// such as case-insensitive paths. The default fingerprint then covers every path segment that is not
// spelled out in the endpoint or in Request.Pattern. If the router does not set that, a retry at an
// alias with other segments gets "key-reused". If you change the endpoint of a live route, retries of
// earlier requests run again.
func WithEndpoint(endpoint func(*http.Request) string) Option {
	require(endpoint != nil, "WithEndpoint requires a function")
	return optionFunc(func(o *options) {
		o.setOnce("WithEndpoint")
		o.endpoint, o.customEndpoint = endpoint, true
	})
}

// WithKey takes the idempotency key from somewhere other than the Idempotency-Key header, such as
// the delivery ID header of a webhook or an event ID in its body. The key must satisfy
// [retrytype.ParseKey]. An empty string means that the request has no key. An error results in
// 400, or the status for its [retrytype.Code].
//
// If redeliveries differ, for example in an attempt counter, also use [IgnoreFields] or
// [WithFingerprint].
func WithKey(key func(r *http.Request, body []byte) (string, error)) Option {
	require(key != nil, "WithKey requires a function")
	return optionFunc(func(o *options) {
		o.setOnce("WithKey")
		o.key = key
	})
}

// OptionalKey accepts requests without an idempotency key and runs each of them, with no
// deduplication. Config.Caller and Config.MaxBody still apply, and an empty Idempotency-Key header
// is still an error.
func OptionalKey() Option {
	return optionFunc(func(o *options) { o.keyOptional = true })
}

// IgnoreFields excludes fields of a form or JSON body from the default fingerprint, so that they
// may differ between retries, as a CSRF token does. Each is a top-level name, or a JSON Pointer
// (RFC 6901) such as "/meta/sent_at" that does not traverse an array.
func IgnoreFields(names ...string) Option {
	return optionFunc(func(o *options) { o.ignore = append(o.ignore, names...) })
}

// WithFingerprint sets the function that decides whether two requests with one key are the same;
// see [retrytype.FingerprintOf]. An error results in 400, or the status for its [retrytype.Code].
//
// The default covers the query and the body. It compares JSON by value, with exact numbers and
// case-sensitive names; forms by their fields; and anything else byte for byte. It first decompresses
// gzip and deflate. A body that is declared as JSON but is malformed or ambiguous results in 400.
func WithFingerprint(f func(r *http.Request, body []byte) (retrytype.Fingerprint, error)) Option {
	require(f != nil, "WithFingerprint requires a function")
	return optionFunc(func(o *options) {
		o.setOnce("WithFingerprint")
		o.fingerprint = f
	})
}
