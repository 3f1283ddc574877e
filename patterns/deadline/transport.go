package deadline

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/retryproof/retryproof/clock"
	"github.com/retryproof/retryproof/retrytype"
)

// HeaderEnvoyTimeout sets the timeout of an Envoy proxy, in milliseconds. Envoy forwards the value
// as x-envoy-expected-rq-timeout-ms (source: Envoy, "Router", HTTP headers). See
// [Transport.Header].
const HeaderEnvoyTimeout = "X-Envoy-Upstream-Rq-Timeout-Ms"

// Transport is an http.RoundTripper that limits each request to the time budget of its context (see
// [Budget]) and rejects requests made inside a database transaction. Requests without a budget are
// sent unchanged. The zero value is ready to use, and it is safe for concurrent use.
type Transport struct {
	// Base sends the requests. Defaults to http.DefaultTransport.
	Base http.RoundTripper
	// Need is the minimum time that must be left in the context's time budget (see [Budget]). With
	// less, the request is not sent. Defaults to 1 ms.
	Need time.Duration
	// Header names a request header to overwrite with the milliseconds left in the context's time
	// budget (see [Budget]). There is no standard name; use [HeaderEnvoyTimeout] with Envoy. Defaults
	// to none.
	Header string
	// Clock is the time source. Defaults to clock.System().
	Clock clock.Clock
}

// RoundTrip implements http.RoundTripper. If the context's [Budget] has expired, nothing is sent
// and the error has CodeTooLate and the outcome NotDone. If it expires while waiting for the
// response or its body, the outcome is Unknown regardless of what Base returned. Other results are
// passed through.
func (t *Transport) RoundTrip(r *http.Request) (*http.Response, error) {
	base, c, need := cmp.Or(t.Base, http.DefaultTransport), cmp.Or(t.Clock, clock.System()), t.Need
	if need <= 0 {
		need = time.Millisecond
	}
	if err := Allow(r.Context(), c, need); err != nil {
		if r.Body != nil {
			_ = r.Body.Close() // required of a RoundTripper, even on errors
		}
		return nil, err
	}

	until, ok := Budget(r.Context())
	if !ok {
		return base.RoundTrip(r)
	}

	left := until.Sub(c.Now())
	ctx, cancel := c.WithTimeout(r.Context(), left)
	bounded := r.Clone(ctx)
	if t.Header != "" {
		bounded.Header.Set(t.Header, strconv.FormatInt(max(left.Milliseconds(), 0), 10))
	}

	resp, err := base.RoundTrip(bounded)
	if err != nil {
		if timedOut(ctx) {
			err = errInFlight(err)
		}
		cancel()
		return nil, err
	}

	resp.Body = boundedBody(ctx, cancel, resp.Body)
	return resp, nil
}

func timedOut(ctx context.Context) bool {
	return errors.Is(context.Cause(ctx), context.DeadlineExceeded)
}

// errInFlight returns the error for a request that was in flight when its time budget expired. The
// server may have received it, so the outcome is Unknown even if cause claims that nothing was
// done.
func errInFlight(cause error) error {
	return &retrytype.Error{
		Outcome: retrytype.Unknown,
		Code:    retrytype.CodeUnknown,
		Err:     cause,
		Message: "deadline: the time budget expired during the call, which may have taken effect",
		Hint:    "retry with the same key",
	}
}

// body wraps a response body and cancels the request's timeout context at EOF, on error or on
// Close.
type body struct {
	io.ReadCloser
	ctx    context.Context
	cancel context.CancelFunc
}

func (b *body) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err == nil {
		return n, nil
	}
	if !errors.Is(err, io.EOF) && timedOut(b.ctx) {
		err = errInFlight(err)
	}
	b.cancel()
	return n, err
}

func (b *body) Close() error {
	defer b.cancel()
	return b.ReadCloser.Close()
}

// writableBody is the body of a 101 response, which is also writable.
type writableBody struct {
	*body
	io.Writer
}

func boundedBody(ctx context.Context, cancel context.CancelFunc, inner io.ReadCloser) io.ReadCloser {
	out := &body{ReadCloser: inner, ctx: ctx, cancel: cancel}
	if w, ok := inner.(io.Writer); ok {
		return &writableBody{body: out, Writer: w}
	}
	return out
}
