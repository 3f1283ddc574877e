package idempotency

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/retryproof/retryproof"
	"github.com/retryproof/retryproof/idempotency/internal/fingerprint"
	"github.com/retryproof/retryproof/internal/backoff"
	"github.com/retryproof/retryproof/internal/core"
	"github.com/retryproof/retryproof/internal/httpx"
	"github.com/retryproof/retryproof/retrytype"
)

// exchange holds the state of one HTTP request to an idempotent route. Every kind of route reads
// its request and writes its response through an exchange.
type exchange struct {
	*server
	options *options
	w       http.ResponseWriter
	r       *http.Request

	scope   retrytype.Scope // endpoint, caller and idempotency key; Key is empty if optional and absent
	body    []byte
	arrived time.Time
	input   handlerInput
	info    retryproof.Info
	final   bool // the response sent to the client reports a final, stored outcome
}

// handlerInput stands for an HTTP request as the input of retryproof.Once or Runner.Do. It holds
// only the request's fingerprint, because the request itself may contain credentials.
type handlerInput retrytype.Fingerprint

// Fingerprint implements retryproof.Fingerprinter. It returns the request's fingerprint without
// transactionalMark, the suffix that marks a request to a transactional route.
func (in handlerInput) Fingerprint() retrytype.Fingerprint {
	return retrytype.Fingerprint(strings.TrimSuffix(string(in), transactionalMark))
}

// MarshalText encodes the request's fingerprint for storage. In memory, the fingerprint has one
// form for each secret in retryproof.Config.FingerprintSecrets. Only the first form is stored; the
// others are for comparison with older records.
func (in handlerInput) MarshalText() ([]byte, error) {
	text := string(core.StoredForm(in.Fingerprint()))
	if in.transactional() {
		text += transactionalMark
	}
	return []byte(text), nil
}

// UnmarshalText restores an input that MarshalText encoded.
func (in *handlerInput) UnmarshalText(text []byte) error {
	*in = handlerInput(text)
	return nil
}

func (in handlerInput) transactional() bool { return strings.HasSuffix(string(in), transactionalMark) }

// read determines the request's caller, endpoint and idempotency key, and reads its body. It
// authenticates first, so that an unauthorized caller cannot learn whether a key exists.
func (x *exchange) read() (err error) {
	if x.scope.Caller, err = x.authenticate(x.r); err != nil {
		return err
	}
	if x.body, err = readBody(x.r, x.config.MaxBody); err != nil {
		return err
	}

	x.arrived = x.runtime.Clock.Now()
	if x.config.Arrived != nil {
		// A timestamp may shorten the deadline, but never extend it.
		if stamp := x.config.Arrived(x.r); !stamp.IsZero() && stamp.Before(x.arrived) {
			x.arrived = stamp
		}
	}

	x.scope.Endpoint = x.options.endpoint(x.r)
	if x.scope.Key, err = x.readKey(); err != nil || x.keyless() {
		return err
	}
	return x.scope.Valid()
}

func (x *exchange) keyless() bool { return x.scope.Key == "" }

// runScope returns the endpoint, caller and idempotency key under which the request runs. A request
// without a key gets a random one, so that it is not deduplicated.
func (x *exchange) runScope() retrytype.Scope {
	scope := x.scope
	if x.keyless() {
		scope.Key = x.randomKey()
	}
	return scope
}

func (x *exchange) authenticate(r *http.Request) (string, error) {
	caller, err := x.config.Caller(r)
	if err != nil || caller == "" {
		return "", withCode(err, retrytype.CodeUnauthorized, "the caller could not be authenticated")
	}
	return caller, nil
}

func (x *exchange) readKey() (retrytype.Key, error) {
	if x.options.key == nil {
		values := x.r.Header.Values(HeaderKey)
		if len(values) == 0 && x.options.keyOptional {
			return "", nil
		}
		return retrytype.KeyFromHeader(values)
	}

	key, err := x.options.key(x.request(x.r.Context()), x.body)
	switch {
	case err != nil:
		return "", withCode(err, retrytype.CodeInvalid, "the idempotency key could not be read from the request")
	case key == "" && x.options.keyOptional:
		return "", nil
	}
	return retrytype.ParseKey(key)
}

// readForHandler calls read and then stores the request's fingerprint in x.input. It is for routes
// that wrap an HTTP handler, which have no decoded input to fingerprint.
func (x *exchange) readForHandler() error {
	err := x.read()
	if err != nil {
		return err
	}

	var sum retrytype.Fingerprint
	switch {
	case x.keyless():
		sum = retrytype.FingerprintOf()
	case x.options.fingerprint != nil:
		sum, err = x.options.fingerprint(x.request(x.r.Context()), x.body)
		if err == nil && sum.Version() == 0 {
			return misconfigured("the function given to WithFingerprint must build its result with retrytype.FingerprintOf")
		}
	default:
		sum, err = fingerprint.Request(x.r, x.body, x.config.MaxBody, x.options.ignore)
	}
	if err != nil {
		return withCode(err, retrytype.CodeInvalid, "the request could not be parsed")
	}

	x.input = handlerInput(core.NewKeyring(x.runtime.FingerprintSecrets).Forms(sum))
	return nil
}

// request returns a copy of the request with an unread body.
func (x *exchange) request(ctx context.Context) *http.Request {
	r := x.r.WithContext(ctx)
	r.Body, r.ContentLength, r.TransferEncoding = http.NoBody, int64(len(x.body)), nil
	if len(x.body) > 0 {
		r.Body = io.NopCloser(bytes.NewReader(x.body))
	}
	return r
}

// run calls attempt, which executes or replays the request. If another request with the same
// idempotency key is in progress, it repeats attempt for as long as the client's "Prefer: wait"
// header and Config.MaxWait allow.
//
// A client disconnect does not cancel attempt, because that could leave the key claimed by a
// request that never runs.
func (x *exchange) run(attempt func(context.Context) error) error {
	if x.r.Context().Err() != nil {
		return retrytype.Reject(retrytype.CodeUnavailable, "the request was canceled before it ran", nil)
	}

	detached := context.WithoutCancel(x.r.Context())
	detached = core.WithTrace(detached, x.r.Header.Get("Traceparent"), x.r.Header.Get("Tracestate"))
	var err error
	backoff.Await(x.r.Context(), x.runtime.Clock, func() time.Duration {
		if err != nil { // access may have been revoked during the wait
			if err = x.reauthenticate(); err != nil {
				return 0
			}
		}
		if err = attempt(detached); retrytype.CodeOf(err) != retrytype.CodeInProgress {
			return 0
		}

		wait, _ := httpx.PreferWait(x.r.Header.Values("Prefer"))
		if wait = min(wait, x.config.MaxWait).Truncate(time.Second); wait > 0 {
			x.w.Header().Set("Preference-Applied", fmt.Sprintf("wait=%d", wait/time.Second))
		}
		return wait
	})
	return err
}

func (x *exchange) reauthenticate() error {
	if caller, err := x.authenticate(x.request(x.r.Context())); caller != x.scope.Caller {
		return withCode(err, retrytype.CodeUnauthorized, "the caller changed while the request was waiting")
	}
	return nil
}

// withCode wraps an error from an application's callback in a rejection with the given code and
// message. An error that already has a code other than CodeUnknown is returned unchanged.
func withCode(err error, code retrytype.Code, message string) error {
	if own := retrytype.CodeOf(err); own != "" && own != retrytype.CodeUnknown {
		return err
	}
	return retrytype.Reject(code, message, err)
}

// misconfigured returns the 500 error for a programming mistake that is detected only while serving
// a request. detail is logged but not sent to the client.
func misconfigured(detail string) error {
	const message = "the route is misconfigured; this request did not run"
	return retrytype.Reject(retrytype.CodePermanent, message, errors.New(detail))
}
