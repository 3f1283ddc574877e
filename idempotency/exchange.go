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
	"github.com/retryproof/retryproof/idempotency/internal/httpx"
	"github.com/retryproof/retryproof/internal/core"
)

// exchange is one HTTP request. All kinds of routes read requests and write responses through it.
type exchange struct {
	*server
	options *options
	w       http.ResponseWriter
	r       *http.Request

	scope   retryproof.Scope // Key is empty if the request needs none and has none
	body    []byte
	arrived time.Time
	input   handlerInput
	info    retryproof.Info
	final   bool // the response that was sent reports a stored outcome
}

// handlerInput is the input of a handler's request. Only the fingerprint is stored, because the
// request itself may contain credentials.
type handlerInput retryproof.Fingerprint

// Fingerprint implements retryproof.Fingerprinter.
func (in handlerInput) Fingerprint() retryproof.Fingerprint {
	return retryproof.Fingerprint(strings.TrimSuffix(string(in), transactionalMark))
}

// MarshalText implements encoding.TextMarshaler. It omits the forms of a keyed fingerprint that exist
// only for comparison.
func (in handlerInput) MarshalText() ([]byte, error) {
	text := string(core.StoredForm(in.Fingerprint()))
	if in.transactional() {
		text += transactionalMark
	}
	return []byte(text), nil
}

// UnmarshalText implements encoding.TextUnmarshaler.
func (in *handlerInput) UnmarshalText(text []byte) error {
	*in = handlerInput(text)
	return nil
}

func (in handlerInput) transactional() bool { return strings.HasSuffix(string(in), transactionalMark) }

// read determines the scope and reads the body. It authenticates first, so that an unauthorized
// caller cannot learn whether a key exists.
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

// runScope returns the scope under which the request runs.
func (x *exchange) runScope() retryproof.Scope {
	scope := x.scope
	if x.keyless() {
		scope.Key = x.randomKey()
	}
	return scope
}

func (x *exchange) authenticate(r *http.Request) (string, error) {
	caller, err := x.config.Caller(r)
	if err != nil || caller == "" {
		return "", withCode(err, retryproof.CodeUnauthorized, "the caller could not be authenticated")
	}
	return caller, nil
}

func (x *exchange) readKey() (retryproof.Key, error) {
	if x.options.key == nil {
		values := x.r.Header.Values(HeaderKey)
		if len(values) == 0 && x.options.keyOptional {
			return "", nil
		}
		return retryproof.KeyFromHeader(values)
	}

	key, err := x.options.key(x.request(x.r.Context()), x.body)
	switch {
	case err != nil:
		return "", withCode(err, retryproof.CodeInvalid, "the idempotency key could not be read from the request")
	case key == "" && x.options.keyOptional:
		return "", nil
	}
	return retryproof.ParseKey(key)
}

// readForHandler is read followed by fingerprinting, for routes without a typed input.
func (x *exchange) readForHandler() error {
	err := x.read()
	if err != nil {
		return err
	}

	var sum retryproof.Fingerprint
	switch {
	case x.keyless():
		sum = retryproof.FingerprintOf()
	case x.options.fingerprint != nil:
		sum, err = x.options.fingerprint(x.request(x.r.Context()), x.body)
		if err == nil && sum.Version() == 0 {
			return misconfigured("the function given to WithFingerprint must return a result of FingerprintOf")
		}
	default:
		sum, err = fingerprint.Request(x.r, x.body, x.config.MaxBody, x.options.ignore)
	}
	if err != nil {
		return withCode(err, retryproof.CodeInvalid, "the request could not be parsed")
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

// The interval at which a waiting duplicate polls grows with the time that it has waited.
const (
	minPollInterval = 25 * time.Millisecond
	maxPollInterval = 500 * time.Millisecond
)

// run calls attempt. While another request holds the key, it polls for as long as the client prefers.
//
// attempt is not canceled by a disconnect, which could otherwise leave a claim that never runs.
func (x *exchange) run(attempt func(context.Context) error) error {
	if x.r.Context().Err() != nil {
		return retryproof.Reject(retryproof.CodeUnavailable, "the request was canceled before it ran", nil)
	}

	detached := context.WithoutCancel(x.r.Context())
	detached = core.WithTrace(detached, x.r.Header.Get("Traceparent"), x.r.Header.Get("Tracestate"))
	err := attempt(detached)
	if retryproof.CodeOf(err) != retryproof.CodeInProgress {
		return err
	}

	wait, _ := httpx.PreferWait(x.r.Header.Values("Prefer"))
	if wait = min(wait, x.config.MaxWait).Truncate(time.Second); wait == 0 {
		return err
	}
	x.w.Header().Set("Preference-Applied", fmt.Sprintf("wait=%d", wait/time.Second))

	c := x.runtime.Clock
	for began := c.Now(); retryproof.CodeOf(err) == retryproof.CodeInProgress; {
		waited := c.Now().Sub(began)
		pause := min(max(waited/4, minPollInterval), maxPollInterval, wait-waited)
		if pause <= 0 || c.Sleep(x.r.Context(), pause) != nil {
			break
		}

		// This check is why retryproof.WithWait is not used: access may be revoked during the wait.
		if caller, err := x.authenticate(x.request(x.r.Context())); caller != x.scope.Caller {
			return withCode(err, retryproof.CodeUnauthorized, "the caller changed while the request was waiting")
		}
		err = attempt(detached)
	}
	return err
}

// withCode gives an application's error a code, unless it has a specific one.
func withCode(err error, code retryproof.Code, message string) error {
	if own := retryproof.CodeOf(err); own != "" && own != retryproof.CodeUnknown {
		return err
	}
	return retryproof.Reject(code, message, err)
}

// misconfigured reports a programming error that only a request can reveal. The detail is logged.
func misconfigured(detail string) error {
	const message = "the route is misconfigured; this request did not run"
	return retryproof.Reject(retryproof.CodePermanent, message, errors.New(detail))
}
